import type { ConsumerPosition, LogBackend, LogCursor } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import { internalsOf, type WalInternals } from '../core/internals.js'
import type { Chunk, Entry, Progress, Wal, WalReader } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, objectWith, rules, show, wrongType } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import { systemClock } from '../util/clock.js'

/** Options of `copyWal`. */
export interface CopyOptions {
  /**
   * Index of the first entry to copy. Default: the first there is. Where `to` holds entries already, the copy goes on behind the last of
   * these whatever is given here.
   */
  from?: number
  /** Index of the last entry to copy, inclusive. Default, and at most: `committedIndex` at the call. */
  to?: number
  /** Whether the positions of consumers are copied, or the names of those whose position is. Default true. */
  consumers?: boolean | readonly string[]
  /** Ends the copy, which rejects with its reason; what was copied stays, and the next call goes on behind it. */
  signal?: AbortSignal
  /** Told after each chunk: entries that `to` has taken in, of those that this call has to copy. What it throws ends the copy. */
  onProgress?: (progress: Progress) => void
}

/** What `copyWal` did. */
export interface CopyReport {
  /** Index of the first entry that this call has copied. */
  firstIndex: number
  /** Index of the last one, inclusive; `firstIndex - 1` where there was nothing left to copy. */
  lastIndex: number
  /** Entries that this call has copied. */
  entries: number
  /** Consumers whose position was copied, by name. */
  consumers: string[]
  /** Consumers whose position was not, because it is of no use in the log it is of, and why. */
  lostConsumers: { name: string; error: WalError }[]
  durationMs: number
}

const copyRules = {
  from: integerOf(1),
  to: integerOf(0),
  consumers: {
    must: 'be true, false or an array of names of consumers',
    isType: (value: unknown) => typeof value === 'boolean' || Array.isArray(value),
  },
  signal: rules.signal,
  onProgress: rules.function,
}

/**
 * Copies the entries of one log into another, of whatever kinds: on disk, in memory, on a cluster, a follower as the source. Each keeps its
 * index, term, timestamp, headers and transaction id; what was written as one batch is one there. Epochs and checksums are the new log's
 * own. Data pass through both encodings: with that of the log on either side, or `bytes()`, what is stored is the same.
 *
 * Then come the positions of consumers, by name, at most at the last entry copied, and also where `to` has later ones. It resolves once all
 * of it is as durable in `to` as `'finish'` of its `writable()` promises.
 *
 * Can be killed and called again: it goes on behind the last entry of `to`, once that has shown to be the one that `from` has there. An
 * empty `to` is first set to begin where the copy does. Nobody else may write to `to` meanwhile.
 *
 * Rejects with WAL_MISMATCH (`to` holds other entries, or is ahead of `from`), with what reading `from` rejects with (WAL_TRUNCATED,
 * WAL_CORRUPT, WAL_CLOSED, ...) or writing to `to` (WAL_NO_SPACE, WAL_BATCH_TOO_LARGE, WAL_FAILED, ...), or with the signal's reason;
 * what was copied by then stays. Misuse by type is a TypeError.
 */
export async function copyWal<T>(
  from: WalReader<T>,
  to: Wal<unknown, T>,
  options: CopyOptions = {},
): Promise<CopyReport> {
  checkArgument('copyWal()', 'from', from, objectWith('replay'))
  checkArgument('copyWal()', 'to', to, objectWith('replay', 'append'))
  checkOptions('copyWal()', options, copyRules)
  options.signal?.throwIfAborted()
  const startedAt = systemClock.monotonic()
  const copying = new Copying(ownLog('from', from), to as unknown as Wal<unknown, unknown>, options)
  const { firstIndex, lastIndex } = await copying.entries()
  const { copied, lost } = await copying.consumers(options.consumers ?? true)
  return {
    ...{ firstIndex, lastIndex, entries: lastIndex - firstIndex + 1 },
    ...{ consumers: copied, lostConsumers: lost },
    durationMs: systemClock.monotonic() - startedAt,
  }
}

function ownLog(name: string, reader: object): WalInternals {
  const behind = internalsOf(reader)
  if (behind !== undefined) return behind
  throw wrongType(`Argument '${name}' of copyWal() must be a log that this package has opened, got ${show(reader)}`)
}

/** One copy under way. */
class Copying {
  readonly #from: WalInternals
  readonly #to: Wal<unknown, unknown>
  readonly #target: LogBackend<unknown, unknown>
  readonly #options: CopyOptions
  /** Of the batch that has begun. */
  #batch: Entry<unknown>[] = []
  readonly #ends = new Set<number>()

  constructor(from: WalInternals, to: Wal<unknown, unknown>, options: CopyOptions) {
    this.#from = from
    this.#to = to
    this.#target = ownLog('to', to).log as LogBackend<unknown, unknown>
    this.#options = options
  }

  async entries(): Promise<{ firstIndex: number; lastIndex: number }> {
    const { log } = this.#from
    const lastIndex = Math.min(this.#options.to ?? Number.POSITIVE_INFINITY, log.committedIndex)
    const firstIndex = await this.#begin(lastIndex)
    if (firstIndex <= lastIndex) {
      const onBatchEnd = (index: number) => this.#ends.add(index)
      await this.#pump(log.cursor({ from: firstIndex, to: lastIndex, live: false, onBatchEnd }), {
        firstIndex,
        lastIndex,
      })
    }
    await this.#target.settled()
    return { firstIndex, lastIndex: Math.max(lastIndex, firstIndex - 1) }
  }

  /** Where it goes on. */
  async #begin(lastIndex: number): Promise<number> {
    const { firstIndex, lastIndex: end } = this.#target
    if (end >= firstIndex) {
      if (end > lastIndex)
        throw this.#mismatch(`has entries up to ${end}, and what is to be copied ends at ${lastIndex}`)
      await this.#target.committed(end)
      await this.#assertSame(end)
      return end + 1
    }
    const first = this.#options.from ?? this.#from.log.firstIndex
    if (first !== firstIndex) await this.#target.reset(first)
    return first
  }

  /** The last entry that is there must be the one that the source has there; one that it no longer has cannot be compared. */
  async #assertSame(index: number): Promise<void> {
    if (index < this.#from.log.firstIndex) return
    const [one, other] = await Promise.all([this.#from.log.get(index), this.#target.get(index)])
    if (this.#printOf(one) !== this.#printOf(other)) throw this.#mismatch(`has another entry ${index}`)
  }

  #printOf({ term, timestamp, transactionId, headers = {}, data }: Entry<unknown>): string {
    const stored = Buffer.from(this.#target.encode(data)).toString('base64')
    return JSON.stringify([term, timestamp, transactionId, headers, stored])
  }

  #mismatch(what: string): WalError {
    const message = `The log in ${this.#target.name} is no beginning of a copy of ${this.#from.log.name}: it ${what}. Copy into an empty log.`
    return new WalError('WAL_MISMATCH', message)
  }

  async #pump(cursor: LogCursor<unknown>, range: { firstIndex: number; lastIndex: number }): Promise<void> {
    const { signal } = this.#options
    const unsubscribe = signal && onAbort(signal, reason => cursor.close(reason))
    try {
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        await this.#take(chunk, range)
        signal?.throwIfAborted()
      }
    } finally {
      unsubscribe?.()
      cursor.close()
    }
  }

  async #take(chunk: Chunk<unknown>, { firstIndex, lastIndex }: { firstIndex: number; lastIndex: number }) {
    for (const entry of chunk) {
      this.#batch.push(entry)
      // The log may have gone on with a batch that the copy ends in.
      if (!this.#ends.delete(entry.index) && entry.index !== lastIndex) continue
      if (this.#target.writableNeedDrain) await this.#target.drained()
      this.#accept()
    }
    const done = this.#target.lastIndex - firstIndex + 1
    this.#options.onProgress?.({ done, total: lastIndex - firstIndex + 1, unit: 'entries' })
  }

  #accept(): void {
    const batch = this.#batch
    this.#batch = []
    const { transactionId, index } = batch[0]!
    const inputs = batch.map(({ data, term, timestamp, headers }) =>
      headers === undefined ? { data, term, timestamp } : { data, term, timestamp, headers },
    )
    const expectedLastIndex = index - 1
    this.#target.acceptBatch(inputs, { expectedLastIndex, ...(transactionId !== undefined && { transactionId }) })
  }

  async consumers(
    wanted: boolean | readonly string[],
  ): Promise<{ copied: string[]; lost: CopyReport['lostConsumers'] }> {
    const copied: string[] = []
    const lost: CopyReport['lostConsumers'] = []
    if (wanted === false) return { copied, lost }
    for (const place of await this.#from.consumers.places()) {
      if (wanted !== true && !wanted.includes(place.name)) continue
      if (place.loss !== undefined) lost.push({ name: place.name, error: place.loss })
      else copied.push(await this.#setConsumer(place))
    }
    return { copied, lost }
  }

  async #setConsumer({ name, index }: ConsumerPosition): Promise<string> {
    const consumer = this.#to.consumer(name)
    const place = Math.min(index, this.#target.lastIndex)
    try {
      // It was sent back since the last copy: what it has yet to process again must not be passed over.
      if (place < consumer.checkpointIndex) consumer.seek(place + 1)
      await consumer.checkpoint(place)
    } finally {
      await consumer.close()
    }
    return name
  }
}
