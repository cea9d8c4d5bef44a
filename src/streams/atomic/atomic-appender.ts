import { isSameInput, isSameRecord } from '../../codec/encodings/same-record.js'
import type { CursorOptions, LogCursor } from '../../common/backend/cursor.js'
import type { LogBackend } from '../../common/backend/log.js'
import { settledIndex } from '../../common/capabilities.js'
import { WalError } from '../../common/errors.js'
import type { IndexBounds } from '../../common/keys.js'
import type { Encoding, Entry, EntryInput } from '../../common/types/entries.js'
import { Semaphore } from '../../util/semaphore.js'
import { clearImmediate, nextTurn, setImmediate } from '../../util/timers.js'
import { onInterruption, waitForSettled } from '../node/lifecycle.js'
import { keyInUse, tooLargeForLog } from './atomic-errors.js'
import type { AtomicBatch } from './atomic-input.js'

/** While a disk hangs, every retry stays in memory, even after its client has left. No server can limit those. */
const MAX_WAITING_BYTES = 64 << 20
/** Approximate memory of a waiting request, and of the objects of one entry. */
const OVERHEAD_BYTES = { request: 16 << 10, entry: 512 }
/** No schema bounds the shape of a refused body, whose objects can take over twenty times their encoded size. */
const MAX_REFUSED_BYTES = 16 << 20
/** Retries that are compared at once. Each holds stored records, which can be far larger than its input. */
const MAX_COMPARISONS = 16

/** What atomicWritable() needs of a log. */
export interface AtomicLog {
  readonly encoding: Encoding<never, unknown>
  /**
   * Appends a batch with `expectedVersion: 0`. An empty one only checks that. Success and a conflict both mean that the
   * key's entries are committed.
   */
  appendIfUnused(key: string, entries: readonly EntryInput<Uint8Array>[]): Promise<IndexBounds>
  /** Waits until a committed entry is as durable as the sync policy makes it. Absent if every commit is durable. */
  settled?(index: number): Promise<void>
  /** Reports a failure, and a truncation that can remove the entries. */
  onEnd(listener: (error: Error | undefined) => void): () => void
  cursor(options: CursorOptions<unknown>): LogCursor<unknown>
}

type Outcome = IndexBounds & { duplicate: boolean }

/** For a log that this process writes. */
export function localAtomicLog(log: LogBackend<unknown, never>): AtomicLog {
  return {
    encoding: log.encoding,
    onEnd: listener => onInterruption(log, listener),
    cursor: options => log.cursor(options),

    async appendIfUnused(key, entries) {
      const condition = { key, expectedVersion: 0 }
      // Unlike acceptEncoded(), this confirms that no other JetStream writer has taken over, and used the key.
      if (entries.length === 0) return log.appendBatch([], condition)
      try {
        return await log.writer.acknowledged(log.writer.admission.acceptEncoded(entries, condition))
      } catch (error) {
        return log.confirmRejection(error)
      }
    },

    async settled(index) {
      // That wait includes the later entries of other callers, which may lack space.
      if (settledIndex(log) < index) await waitForSettled(log, index)
    },
  }
}

/**
 * Stores the complete inputs of one log's atomicWritable() streams.
 *
 * 1. Append the records as one batch, on the condition that their key has no entries.
 * 2. After a conflict, compare them with the entries of the key instead.
 * 3. Wait until those entries are durable. A duplicate waits too, because the first attempt may not have come this far.
 *
 * The batch is the only thing that is stored. So a crash at any step leaves all records or none, and attempts may overlap.
 */
export class AtomicAppender {
  readonly log: AtomicLog
  readonly #comparisons = new Semaphore(MAX_COMPARISONS)
  #waitingBytes = 0
  /** The `parsedBytes` of the refusals that wait for the log. */
  #refusedBytes = 0

  constructor(log: AtomicLog) {
    this.log = log
  }

  async append(key: string, batch: AtomicBatch): Promise<Outcome> {
    if (this.#waitingBytes > MAX_WAITING_BYTES) throw overloaded()

    const memory = memoryOf(batch)
    let interruption: Error | undefined
    const unsubscribe = this.log.onEnd(error => (interruption ??= error))
    this.#waitingBytes += memory
    try {
      const outcome = await this.#storeOrCompare(key, batch)
      await this.log.settled?.(outcome.lastIndex)
      if (interruption !== undefined) throw interruption
      return outcome
    } finally {
      this.#waitingBytes -= memory
      unsubscribe()
    }
  }

  async #storeOrCompare(key: string, batch: AtomicBatch): Promise<Outcome> {
    try {
      return { ...(await this.#store(key, batch)), duplicate: false }
    } catch (error) {
      if (!isConflict(error)) throw error
      if (error.actual !== batch.payloads.length) throw keyInUse()
      return { ...(await this.#comparisons.run(() => this.#compare(key, batch))), duplicate: true }
    }
  }

  /** Rejects with a conflict if the key is in use, whatever else is wrong with the batch. */
  async #store(key: string, { payloads, refusal, parsedBytes }: AtomicBatch): Promise<IndexBounds> {
    if (refusal !== undefined) return this.#rejectIfUnused(key, refusal, parsedBytes)

    const entries = payloads.map(data => ({ data, key }))
    try {
      return await this.log.appendIfUnused(key, entries)
    } catch (error) {
      const { code } = error as WalError
      if (code !== 'WAL_ENTRY_TOO_LARGE' && code !== 'WAL_BATCH_TOO_LARGE') throw error
      return this.#rejectIfUnused(key, tooLargeForLog(error), parsedBytes)
    }
  }

  /**
   * After 400 or 413, a sender may send its records under another key. So these must mean that nothing is stored, even
   * if a deploy has changed the schema or a limit between two attempts.
   */
  async #rejectIfUnused(key: string, refusal: WalError, parsedBytes: number): Promise<never> {
    if (parsedBytes > 0 && this.#refusedBytes >= MAX_REFUSED_BYTES) throw overloaded()

    // Count it from the next event loop iteration, so that a burst on a healthy log does not reach the limit.
    let counted = 0
    const counting = setImmediate(() => {
      counted = parsedBytes
      this.#refusedBytes += counted
    })
    try {
      await this.log.appendIfUnused(key, [])
    } finally {
      clearImmediate(counting)
      this.#refusedBytes -= counted
    }
    throw refusal
  }

  /** Returns the indexes of the key's entries if they are exactly these records. */
  async #compare(key: string, { payloads, unconverted = [] }: AtomicBatch): Promise<IndexBounds> {
    // Cached entries need no I/O, so a full queue would otherwise run in one turn of the event loop.
    await nextTurn()
    const indexes: number[] = []
    const cursor = this.log.cursor({ key, from: 'start', live: false, raw: true, skipGaps: true })
    try {
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        for (const stored of chunk as readonly Entry<Buffer>[]) {
          const sent = payloads[indexes.length]
          if (sent === undefined || stored.version !== indexes.length + 1) throw keyInUse()
          const { encoding } = this.log
          const isSame =
            isSameRecord(encoding, stored, sent) || isSameInput(encoding, stored, sent, unconverted[indexes.length])
          if (!isSame) throw keyInUse()
          indexes.push(stored.index)
        }
      }
    } finally {
      cursor.close()
    }

    if (indexes.length < payloads.length) throw await this.#explainMissingEntries(key)
    return { firstIndex: indexes[0]!, lastIndex: indexes.at(-1)! }
  }

  /** After deleteKey() or a salvage, no retry can succeed. If retention has just freed the key, the next one will. */
  async #explainMissingEntries(key: string): Promise<unknown> {
    try {
      await this.log.appendIfUnused(key, [])
    } catch (error) {
      return isConflict(error) ? keyInUse() : error
    }
    const message = 'The entries of the idempotency key were deleted before they could be compared with this input.'
    return new WalError('WAL_TRUNCATED', message)
  }
}

function overloaded(): WalError {
  return new WalError('WAL_OVERLOADED', 'Too many inputs are waiting for the log. Retry later with the same key.')
}

function memoryOf({ payloads, unconverted = [] }: AtomicBatch): number {
  const add = (sum: number, payload: Buffer) => sum + payload.length + OVERHEAD_BYTES.entry
  return payloads.reduce(add, OVERHEAD_BYTES.request) + unconverted.reduce(add, 0)
}

function isConflict(error: unknown): error is WalError {
  return (error as WalError).code === 'WAL_WRONG_EXPECTED_VERSION'
}
