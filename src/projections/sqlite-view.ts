import { reasonOf, WalError } from '../core/errors.js'
import { nextTurn } from '../util/timers.js'
import type { SqliteTables } from './sqlite-tables.js'
import type { View } from './view.js'

/** A callback that is not synchronous, a read model that was retired, and a closed database. */
const FATAL_CODES: readonly unknown[] = ['ERR_INVALID_ARG_TYPE', 'WAL_MISMATCH', 'WAL_CLOSED']

/** Otherwise each commit of the log gets a transaction, which blocks the event loop, by default for an fsync. */
const LINGER_MS = 50

/** A busy view syncs about once a second. */
const SYNCS_PER_CHECK = 30
const MAX_PINNED_PAGES = 8192

const lastTurns = /* @__PURE__ */ new WeakMap<object, Promise<void>>()

/** Gives each run of a log its own iteration of the event loop. Otherwise, ten of them would block it ten times as long. */
function ownTurn(log: object): Promise<void> {
  const turn = lastTurns.get(log)?.then(() => nextTurn()) ?? nextTurn()
  lastTurns.set(log, turn)
  return turn
}

/**
 * The tables of a read model, as the view of run(). Throws if they are not fit for it. To the run, a `catchUp()` is just
 * another instance, which is sometimes faster.
 */
export function sqliteView<T>(
  tables: SqliteTables<T>,
  name: string,
  log: object,
  report: (pages: number) => void,
): View<T> {
  let syncs = 0

  function ifOpen<Result>(work: () => Result): Result {
    if (!tables.isClosed) return work()
    const message = `The database of the read model '${name}' is not open. Nothing is lost: the next run() continues where the database is. Close the database only after run() has settled.`
    throw new WalError('WAL_CLOSED', message)
  }

  tables.assertSynchronous()
  ifOpen(() => tables.assertCrashSafe())
  tables.enableFullFsync()
  tables.limitSqliteLog()

  return {
    call: 'run()',
    lingerMs: LINGER_MS,
    readPosition: () => ifOpen(() => tables.position()),

    async apply(entries, { signal, entryId }, call) {
      // The run passes on entries that are in memory without a pause, so transactions would add up to one long block.
      await ownTurn(log)

      const { firstIndex, lastIndex, previousPosition } = entries
      const innerEnds = call.batchEnds!.filter(end => end >= firstIndex && end < lastIndex)
      const backlog = { entries: [...entries], batchEnds: [...innerEnds, lastIndex] }
      let endIndex = lastIndex
      const positionAt = (index: number) => {
        endIndex = index
        return entryId({ index })
      }

      const position = await tables.whenUnlocked(() => {
        signal.throwIfAborted()
        return ifOpen(() => tables.commit(previousPosition ?? undefined, backlog, positionAt))
      })
      if (position === undefined) return false
      call.stopAfter(endIndex)
      return true
    },

    async sync() {
      // The application may have changed a pragma since the start.
      ifOpen(() => tables.assertCrashSafe())
      try {
        await tables.whenUnlocked(() => tables.sync())
      } catch (cause) {
        const message = `Cannot sync the database of the read model '${name}': ${reasonOf(cause)}. Nothing is lost, but retention waits for that. Check its disk, and that no transaction is left open.`
        throw ifOpen(() => new WalError('WAL_IO', message, { cause }))
      }
      const pages = ++syncs % SYNCS_PER_CHECK === 0 ? tables.pinnedPages() : 0
      if (pages > MAX_PINNED_PAGES) report(pages)
    },

    // The errors that `apply` and `onDelete` throw are wrapped, so they have the entry's index and no code.
    blamesEntry: error => Object(error).index !== undefined,
    isFatal: error => FATAL_CODES.includes(Object(error).code),
  }
}
