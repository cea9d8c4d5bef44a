import type { Log, LogEpoch } from '../../core/backend.js'
import { withoutDepthLimit } from '../../core/depth.js'
import { copyEntryOptions } from '../../core/entry.js'
import { internalsOf } from '../../core/internals.js'
import { entryIdAt } from '../../core/position.js'
import type { DeadLetterLog, Entry, FailedEntry, RunOptions } from '../../core/types.js'
import { invalidOption } from '../../core/validate.js'
import { summarizeError } from '../checkpoints/checkpoint.js'
import type { ConsumerState } from '../state/state.js'

interface DeadLettersConfig<T> {
  state: ConsumerState<T>
  target: NonNullable<RunOptions<T>['deadLetter']>
  tryDecode: (stored: Entry<Buffer>) => FailedEntry<T>
}

/** Why entries were given up, and the history in which they were read. */
interface Cause {
  readonly error: unknown
  readonly epochs: readonly LogEpoch[]
}

/** Stores failed entries in the log or function of the `deadLetter` option. */
export class DeadLetters<T> {
  readonly #config: DeadLettersConfig<T>

  constructor(config: DeadLettersConfig<T>) {
    this.#config = config

    // A shared log's backend is a follower, so it is compared by name.
    const { log } = config.state
    const target = internalsOf(config.target)
    const isSameLog = target?.log === (log as object) || (target?.shared && target.log.name === log.name)
    if (isSameLog) {
      throw invalidOption(
        "Option 'deadLetter' of run() must be another log, or the consumer would receive its own dead letters",
      )
    }
  }

  /** Durably stores the first of `entries`, or as many as it can store atomically. Returns how many it stored. */
  async store(entries: readonly Entry<Buffer>[], cause: Cause): Promise<number> {
    const { state, target, tryDecode } = this.#config
    if (typeof target !== 'function') {
      return this.#append(target, entries, cause).catch(error => {
        // A whole chunk can expire at once, and the other log may have smaller limits.
        if (error?.code !== 'WAL_BATCH_TOO_LARGE' || entries.length === 1) throw error
        return this.store(entries.slice(0, entries.length >> 1), cause)
      })
    }

    const stored = entries[0]!
    const source = { consumer: state.name, entryId: entryIdAt(stored.index, cause.epochs) }
    await target(tryDecode(stored), cause.error, source)
    return 1
  }

  async #append(target: DeadLetterLog<unknown>, entries: readonly Entry<Buffer>[], cause: Cause): Promise<number> {
    const { state, tryDecode } = this.#config
    const { data, bytes } = tryDecode(entries[0]!)
    const internals = internalsOf(target)
    const targetLog = internals?.log as Log<unknown> | undefined

    // Copy the stored bytes where possible. Re-encoding would store the upcast value and round large JSON numbers.
    const isCompatible = targetLog !== undefined && [state.log.encoding.name, 'bytes'].includes(targetLog.encoding.name)
    const letters = isCompatible ? entries : entries.slice(0, 1)
    let index: number
    if (targetLog !== undefined && (isCompatible || bytes !== undefined)) {
      const batch = letters.map(stored => ({ ...this.#optionsFor(stored, cause), data: stored.data }))
      if (internals?.shared) return internals.shared.appendEncoded(batch).then(() => batch.length)
      index = targetLog.acceptEncoded(batch).lastIndex
      await targetLog.committed(index)
    } else {
      index = await withoutDepthLimit(() => target.append(bytes ?? data, this.#optionsFor(entries[0]!, cause)))
    }

    // The checkpoint must not pass the entry while power loss could still remove the dead letter.
    await target.waitForDurable?.(index).catch(error => {
      // A JetStream log may offer no guarantee beyond the commit.
      if (error?.code !== 'WAL_UNSUPPORTED') throw error
    })
    return letters.length
  }

  #optionsFor(stored: Entry<Buffer>, { error, epochs }: Cause) {
    const headers = {
      ...stored.headers,
      'walrus-source-index': String(stored.index),
      'walrus-source-id': entryIdAt(stored.index, epochs),
      'walrus-consumer': this.#config.state.name,
      'walrus-error': summarizeError(error).message,
    }
    return { ...copyEntryOptions(stored), headers }
  }
}
