import { reasonOf, WalError } from '../../common/errors.js'
import { parsePosition } from '../../common/position.js'
import { bisect } from '../../util/arrays.js'
import type { View } from '../projections/view.js'
import type { SqliteTables } from './sqlite-tables.js'

/** A callback that is not synchronous, a read model that was retired, and a closed database. */
const FATAL_CODES: readonly unknown[] = ['ERR_INVALID_ARG_TYPE', 'WAL_MISMATCH', 'WAL_CLOSED', 'WAL_UNSUPPORTED']

/**
 * The tables of a read model, as the view of run(). Throws if they are not fit for it. To the run, a `catchUp()` is just
 * another instance, which is sometimes faster.
 */
export function sqliteView<T>(tables: SqliteTables<T>): View<T> {
  const { file, name } = tables

  function assertOpen(): void {
    if (!file.isClosed) return
    const message = `The database of the read model '${name}' is not open. Nothing is lost: the next run() continues where the database is. Close the database only after run() has settled.`
    throw new WalError('WAL_CLOSED', message)
  }

  /** Replaces the driver's error for a closed database, which would be retried. */
  async function whileOpen<Result>(work: () => Result | Promise<Result>): Promise<Result> {
    try {
      assertOpen()
      return await work()
    } catch (error) {
      assertOpen()
      throw error
    }
  }

  function commit(...[entries, { signal, entryId }, call]: Parameters<View<T>['apply']>): boolean {
    signal.throwIfAborted()
    const { firstIndex, lastIndex, previousPosition } = entries

    // While the run has lingered, catchUp() may have applied the start of this chunk, or all of it.
    const stored = tables.position()
    const storedIndex = parsePosition(stored ?? '')?.index ?? 0
    const isInChunk =
      storedIndex >= firstIndex && storedIndex <= lastIndex && stored === entryId({ index: storedIndex })
    if (!isInChunk && stored !== (previousPosition ?? undefined)) return false
    if (storedIndex === lastIndex) return true

    const from = isInChunk ? storedIndex + 1 : firstIndex
    const ends = call.batchEnds!
    const endsBefore = (index: number) => bisect(0, ends.length, i => ends[i]! >= index)
    const batchEnds = ends.slice(endsBefore(from), endsBefore(lastIndex)).concat(lastIndex)
    const applied = bisect(0, entries.length, i => entries[i]!.index >= from)
    const entryAt = (i: number) => entries.entryAt(applied + i)
    const backlog = { entries: entries.slice(applied), batchEnds, entryAt }
    const position = tables.commit(stored, backlog, index => entryId({ index }))
    if (position === undefined) return false
    call.stopAfter(parsePosition(position)!.index)
    return true
  }

  async function sync(): Promise<void> {
    // The application may have changed a pragma since the start.
    file.assertCrashSafe()
    try {
      await file.whenUnlocked(() => tables.sync())
    } catch (cause) {
      if (cause instanceof WalError) throw cause
      const message = `Cannot sync the database of the read model '${name}': ${reasonOf(cause)}. Nothing is lost, but retention waits for that. Check its disk, and that no transaction is left open.`
      throw new WalError('WAL_IO', message, { cause })
    }
  }

  /** The run calls this every few seconds, so a quiet view gives space back too. */
  function readPosition(): string | undefined {
    file.limitWal()
    return tables.position()
  }

  tables.assertSynchronous()
  assertOpen()
  file.assertCrashSafe()
  file.enableFullFsync()

  return {
    call: 'run()',
    joinsChunks: true,
    readPosition: () => whileOpen(() => file.whenReadable(readPosition)),
    apply: (...call) => whileOpen(() => file.whenUnlocked(() => commit(...call))),
    sync: () => whileOpen(sync),
    // The errors that `apply` and `onDelete` throw are wrapped, so they have the entry's index and no code.
    blamesEntry: error => Object(error).index !== undefined,
    isFatal: error => FATAL_CODES.includes(Object(error).code),
  }
}
