import { logClosed } from '../../core/errors.js'
import { internalsOf } from '../../core/internals.js'
import { isClosing } from '../../core/status.js'
import type { Wal } from '../../core/types/log.js'
import { checkOptions, invalidOption, rules, show } from '../../core/validate.js'
import { Changelog } from './changelog.js'
import { Committer } from './committer.js'
import { setOpenMarker } from './open-marker.js'
import { Output } from './output.js'
import { recover } from './recovery.js'
import { StateStoreImpl } from './store.js'
import { Supervisor } from './supervisor.js'
import type { StateStore, StateStoreOptions, Untyped } from './types.js'

/**
 * Opens a durable map whose changes, results and input positions commit together, like a state store of Kafka Streams.
 * The state is kept in memory. See docs/guides/stream-processing.md.
 *
 * @typeParam State The type of each key's value: `Record<string, number>`, or for several shapes,
 * ``{ watermark: number; [key: `open/${string}`]: Window }``.
 * @typeParam Result What `tx.emit()` takes.
 * @param changelog A writer with the encoding `json()`, no retention and no other use.
 * @throws `WAL_INVALID_OPTION`, `WAL_LOCKED` if another store writes to one of the logs, `WAL_MISMATCH` if the logs do not
 * belong together, `WAL_NO_SPACE`, `WAL_UNSUPPORTED_VERSION`, or the errors of `replay()`.
 * @example
 * ```ts
 * const store = await openStateStore<Record<string, number>>(await openWal('counts', { encoding: json() }))
 * await store.update(tx => tx.set('visits', (tx.get('visits') ?? 0) + 1))
 * ```
 * @experimental
 */
export async function openStateStore<State extends object = Record<string, Untyped>, Result = Untyped>(
  changelog: Wal<unknown, never>,
  options: StateStoreOptions<Result> = {},
): Promise<StateStore<State, Result>> {
  checkWriter('changelog', changelog)
  checkOptions('openStateStore()', options, {
    output: { must: 'be another log than the changelog', isType: () => true, isValid: value => value !== changelog },
    skipGaps: rules.boolean,
  })
  const { output, skipGaps = false } = options
  if (output !== undefined) checkWriter('output', output)

  const store = await open(new Changelog(changelog), output && new Output(output), skipGaps)
  // The type arguments are the caller's claim, as for json().
  return store as unknown as StateStore<State, Result>
}

async function open(changelog: Changelog, output: Output | undefined, skipGaps: boolean): Promise<StateStoreImpl> {
  changelog.assertSuitable()
  const supervisor = new Supervisor(changelog, output)
  try {
    const committer = await Committer.resume(changelog, output, await recover(changelog, output, skipGaps))
    await setOpenMarker(changelog, output !== undefined)
    supervisor.assertWorking()
    return new StateStoreImpl(committer, supervisor)
  } catch (error) {
    supervisor.release()
    throw error
  }
}

function checkWriter(role: 'changelog' | 'output', wal: unknown): void {
  const log = internalsOf(Object(wal))?.log
  if (log === undefined)
    throw invalidOption(
      `The ${role} of openStateStore() must be an open log, got ${show(wal)}. Pass the result of await openWal(directory, { encoding: json() })`,
    )
  if (log.follower !== undefined)
    throw invalidOption(
      `The ${role} of openStateStore() must be a writer, not a follower or a shared log. With shareWal(), open the store in onOwner`,
    )
  if (isClosing(log)) throw logClosed(log.name)
}
