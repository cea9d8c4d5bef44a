import { FLAG_IN_TRANSACTION } from '../../codec/record/format.js'
import { settledIndex } from '../../core/capabilities.js'
import { checkExpectedVersion, conditionalEntryRules, copyEntryOptions } from '../../core/entry.js'
import { WalError } from '../../core/errors.js'
import { STATE_STORE_NAME } from '../../core/internals.js'
import type { ConditionalEntryOptions, EntryInput, EntryMetadata } from '../../core/types/entries.js'
import { checkOptions } from '../../core/validate.js'
import { assertBatchFits } from '../../streams/unstorable.js'
import { withClosing } from '../../util/promises.js'
import type { BatchReference, Mark } from './records.js'
import { StoreLog } from './store-log.js'

export type EncodedResult = EntryInput<Uint8Array>

/** The output has certainly not accepted a batch. */
export interface Refusal {
  readonly error: unknown
}

/** Appends results. The sequence of the store's producer tells which commit was the last to reach this log. */
export class Output extends StoreLog {
  /** The last index of the batch that append() was last called with, once the log has accepted it. */
  #batchEnd = Infinity
  readonly #sizeLimits = this.log.sizeLimits

  /** Becomes true in the same step in which readers can get that batch, and so before append() resolves. */
  get isBatchDurable(): boolean {
    return settledIndex(this.log) >= this.#batchEnd
  }

  /** Validates and copies, so that the caller may go on changing its objects. */
  encode(data: unknown, options: ConditionalEntryOptions | undefined): EncodedResult {
    const result = this.#encode(data, options)
    // The commit could not tell which result is too large. Any of them can be the last, which also stores the producer.
    assertBatchFits([result], STATE_STORE_NAME, this.#sizeLimits, FLAG_IN_TRANSACTION)
    return result
  }

  #encode(data: unknown, options: ConditionalEntryOptions | undefined): EncodedResult {
    if (options === undefined) return { data: this.log.encode(data) }

    checkOptions('emit()', options, conditionalEntryRules)
    const metadata = copyEntryOptions(options)
    const { expectedVersion } = options
    if (expectedVersion !== undefined) checkExpectedVersion(expectedVersion, metadata.key)
    return { data: this.log.encode(data, metadata), ...metadata, expectedVersion }
  }

  async sequence(): Promise<string> {
    return String((await this.wal.lastSequence(STATE_STORE_NAME)) ?? 0)
  }

  /** Durably appends the batch that `mark` announces. `previous` is the mark of the commit before it. */
  async append(
    results: readonly EncodedResult[],
    mark: Required<Pick<Mark, 'sequence' | 'batch'>>,
    previous: Mark,
  ): Promise<Refusal | undefined> {
    const { log } = this
    this.#batchEnd = Infinity
    do {
      if (this.mustDrain) await this.wait(log.drained())
      // Otherwise the new sequence would hide that the output has been truncated since the last batch.
      if ((await this.sequence()) !== previous.sequence) throw lostResults(log.name)
    } while (log.status === 'paused')

    try {
      const producer = { id: STATE_STORE_NAME, sequence: BigInt(mark.sequence) }
      const { transactionId } = mark.batch
      this.#batchEnd = log.acceptEncoded(results, { producer, transactionId, needsSync: true }).lastIndex
    } catch (error) {
      return { error }
    }
    await this.sync()
    return undefined
  }

  /** truncateAfter() inside a batch takes its sequence back, but leaves its first entries. */
  async hasEntryOf({ transactionId, after }: BatchReference): Promise<boolean> {
    const { log } = this
    if (log.committedIndex <= after) return false

    const from = after < log.firstIndex ? 'start' : after + 1
    const filterMetadata = (entry: EntryMetadata) => entry.transactionId === transactionId
    return withClosing(log.cursor({ live: false, raw: true, from, filterMetadata }), async cursor => {
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next())
        if (chunk.length > 0) return true
      return false
    })
  }
}

function lostResults(logName: string): WalError {
  const message = `The output in ${logName} was truncated, or its producer '${STATE_STORE_NAME}' was changed, while the state store was open. Close the store. Opening it again reports how to go on.`
  return new WalError('WAL_MISMATCH', message, { producer: STATE_STORE_NAME })
}
