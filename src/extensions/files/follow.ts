import type { LogBackend } from '../../core/backend.js'
import { unsupported } from '../../core/capabilities.js'
import { attachmentsOf, canAppend, internalsOf } from '../../core/internals.js'
import type { Wal } from '../../core/types/log.js'
import { checkArgument, checkOptions, oneOf, type RulesFor, rules } from '../../core/validate.js'
import { closedError, onInterruption } from '../../streams/lifecycle.js'
import { onAbort } from '../../util/abort.js'
import { types } from '../../util/builtins.js'
import { type Clock, systemClock } from '../../util/clock.js'
import type { Notify } from './context.js'
import { Positions } from './positions.js'
import { Scanner } from './scanner.js'
import type { FilesReport, FollowFilesOptions } from './types.js'

const DEFAULT_SETTLE_MS = 10_000

const optionRules: RulesFor<FollowFilesOptions> = {
  name: {
    must: 'be 1 to 64 letters, digits, hyphens or underscores',
    isType: value => typeof value === 'string',
    isValid: value => /^[\w-]{1,64}$/.test(value as string),
    required: true,
  },
  match: { must: 'be a RegExp', isType: value => types.isRegExp(value), required: true },
  once: rules.boolean,
  parse: rules.function,
  onInvalid: rules.function,
  unterminated: oneOf('wait', 'keep'),
  edited: oneOf('refuse', 'store'),
  settleMs: rules.duration,
  pollIntervalMs: rules.duration,
  signal: rules.signal,
}

/**
 * Stores each line of the files in a folder as an entry, and resumes after a crash. **A line is stored exactly once if** its
 * file only grows, stays until it is read, has a timestamp or an id in each line, and is rotated by logrotate or not at all.
 * With other tools, or changes by hand such as `gunzip`, lines can be missed or repeated. Lines keep their order within a
 * file, but not between files.
 *
 * It waits while the log is full, and runs until `signal` aborts, unless `once` is set. A file that it refuses to read fails
 * `health(wal)`. Warnings of missed lines go to the log's `logger`. They are best effort, and count a gzip file's compressed bytes.
 *
 * Rejects with:
 * - The system's error, such as `ENOENT`, if the folder cannot be listed at the start.
 * - `WAL_INVALID_ENTRY` or `WAL_ENTRY_TOO_LARGE` at an invalid line, unless `onInvalid` is set.
 * - `WAL_INVALID_OPTION` if the log is inside the folder.
 * - `WAL_PRODUCER_ACTIVE` if another call is using `name`.
 * - `WAL_MISMATCH` if `name` is new, and another name has stored one of the files.
 * - `WAL_UNSUPPORTED` for a JetStream log or a follower.
 * - A TypeError for a shared log, where the call belongs in `onOwner`, and if `parse` or `onInvalid` returns a promise.
 * - `WAL_CLOSED`, `WAL_FAILED` or `WAL_TRUNCATED` if the log closes, fails or loses entries to `truncateAfter()`.
 *
 * @experimental
 * @example
 * await followFiles(wal, '/var/log/app', { name: 'app', match: /\.log$/, signal })
 */
export function followFiles<In>(
  wal: Wal<unknown, In>,
  folder: string,
  options: FollowFilesOptions<In>,
): Promise<FilesReport> {
  return followFilesWith(wal, folder, options, systemClock)
}

/** followFiles() with an injectable clock. */
export async function followFilesWith<In>(
  wal: Wal<unknown, In>,
  folder: string,
  options: FollowFilesOptions<In>,
  clock: Clock,
): Promise<FilesReport> {
  const must = 'be a log from openWal(). With shareWal(), call it in onOwner, with the log that you receive there'
  checkArgument('followFiles()', 'wal', wal, { ...rules.localLog, must })
  checkArgument('followFiles()', 'folder', folder, rules.directory)
  checkOptions('followFiles()', options, optionRules)
  const { log: readable, fileSystem, logger } = internalsOf(wal)!
  if (!canAppend(wal) || fileSystem === undefined)
    throw unsupported(
      readable,
      'followFiles',
      'Pass the log that openWal() returns, or that onOwner of shareWal() receives.',
    )
  const log = readable as LogBackend<unknown, unknown>

  // The first cause to end the call becomes the reason of this signal.
  const stop = new AbortController()
  const { signal } = stop
  const aborted = new Error('followFiles() was aborted')
  if (options.signal?.aborted) stop.abort(aborted)

  const positions = new Positions(log, options.name, signal)
  const notify: Notify = (level, fields, message) => logger?.[level]({ log: log.name, ...fields }, message)
  const { settleMs = DEFAULT_SETTLE_MS } = options
  const scanner = new Scanner(folder, { log, options: { ...options }, settleMs, positions, clock, signal, notify })
  const offInterruption = onInterruption(log, error => stop.abort(error ?? closedError(log.name)))
  const offAbort = options.signal && onAbort(options.signal, () => stop.abort(aborted))
  attachmentsOf(wal).add(scanner)
  try {
    await scanner.run()
  } catch (error) {
    if (error !== aborted) throw error
  } finally {
    attachmentsOf(wal).delete(scanner)
    offAbort?.()
    offInterruption()
    positions.release()
  }
  return scanner.report()
}
