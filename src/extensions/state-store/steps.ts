import { createDecoder, type Decoder } from '../../codec/encodings/encoding.js'
import { TextRun } from '../../codec/encodings/text-run.js'
import { decodeWith, failedEntry } from '../../consumers/delivery/decode.js'
import type { StoredChunk } from '../../consumers/delivery/run-hooks.js'
import { isRefusedPromise, refusePromise } from '../../core/callbacks.js'
import { isDeletion } from '../../core/deletions.js'
import { metadataOf, type StoredEntry } from '../../core/entry.js'
import type { WalError } from '../../core/errors.js'
import type { WalInternals } from '../../core/internals.js'
import { OnDeleteRule } from '../../core/on-delete.js'
import type { Encoding, Entry } from '../../core/types/entries.js'
import { wrongType } from '../../core/validate.js'
import { bisect } from '../../util/arrays.js'
import { failedAt } from './input-errors.js'
import { TimeSlice } from './time-slice.js'
import type { Transaction } from './transaction.js'
import type { ProcessOptions, StateTransaction } from './types.js'

export type Step<T> = (entry: Entry<T>, tx: StateTransaction) => unknown

interface StepsConfig<T> {
  readonly name: string
  readonly step: Step<T>
  readonly options: Pick<ProcessOptions<T>, 'filter' | 'filterMetadata' | 'onDelete' | 'onError'>
}

/** How far a transaction has come. */
export interface Progress {
  readonly lastIndex: number
  /** The entry that has emitted the last result. */
  readonly emitter: StoredEntry | undefined
}

/**
 * Calls the application's functions for the entries of an input. Decoding and filtering happen here too, inside the
 * transaction. They then count toward its time, `onError` gets their errors, and a filter cannot read the store.
 */
export class Steps<T> {
  readonly #config: StepsConfig<T>
  readonly #decoder: Decoder<T> | undefined
  readonly #deletions: OnDeleteRule

  constructor(input: WalInternals, config: StepsConfig<T>) {
    const problem = `'${config.name}' of a state store has no onDelete, so the state and the results of a deleted key remain. Pass onDelete(key, tx) to process()`
    this.#config = config
    this.#decoder = createDecoder(input.log.encoding as Encoding<never, T>)
    this.#deletions = new OnDeleteRule(input, config.options, problem)
  }

  /** Runs the first batches of the chunk, until the time slice is over. */
  run(chunk: StoredChunk, transaction: Transaction): Progress {
    const texts = this.#decoder?.fromText && new TextRun(chunk)
    const slice = new TimeSlice()
    let emitter: StoredEntry | undefined
    for (let i = 0; i < chunk.length; i++) {
      const stored = chunk[i]!
      // A short rest of the chunk would cost a commit of its own.
      const mustEnd = i < (chunk.length * 2) / 3 ? slice.isOver : slice.isLongOver
      if (i > 0 && mustEnd && startsBatch(chunk, i)) return { lastIndex: stored.index - 1, emitter }

      const resultsBefore = transaction.results.length
      try {
        this.#runEntry(stored, texts?.at(i), transaction)
      } catch (cause) {
        throw isRefusedPromise(cause) ? cause : failedAt(stored, cause)
      }
      if (transaction.results.length > resultsBefore) emitter = stored
    }
    return { lastIndex: chunk.lastIndex, emitter }
  }

  #runEntry(stored: StoredEntry, text: string | undefined, transaction: Transaction): void {
    const { onDelete, onError } = this.#config.options
    // onError does not replace onDelete. Otherwise an erasure would be skipped.
    if (this.#deletions.callsOnDelete(stored)) {
      transaction.erases = true
      checkReturned('onDelete', onDelete!(stored.key!, transaction.tx), transaction)
      if (isDeletion(stored)) return
    }
    if (onError === undefined) {
      checkReturned('step', this.#callStep(stored, text, transaction), transaction)
      return
    }

    transaction.setSavepoint()
    let returned: unknown
    try {
      returned = refusePromise('step', this.#callStep(stored, text, transaction))
      transaction.assertNotFailed()
    } catch (thrown) {
      const { failure } = transaction
      // A full batch is not the fault of one entry. The run halves the transaction.
      if ((failure?.error as WalError | undefined)?.code === 'WAL_BATCH_TOO_LARGE') throw failure!.error
      const error = failure === undefined || isRefusedPromise(thrown) ? thrown : failure.error
      if (isRefusedPromise(error)) throw error

      transaction.rollBackToSavepoint()
      checkReturned('onError', onError(error, failedEntry(this.#decoder, stored), transaction.tx), transaction)
      return
    }
    checkReturned('step', returned, transaction)
  }

  #callStep(stored: StoredEntry, text: string | undefined, { tx }: Transaction): unknown {
    const { step, options } = this.#config
    const { filter, filterMetadata } = options
    if (filterMetadata !== undefined && !refusePromise('filterMetadata', filterMetadata(metadataOf(stored))))
      return undefined
    const entry = decodeWith(this.#decoder, stored, text)
    return filter === undefined || refusePromise('filter', filter(entry)) ? step(entry, tx) : undefined
  }
}

/** Whether a batch ends between the entry at offset `i` and the one before it. */
function startsBatch(chunk: StoredChunk, i: number): boolean {
  const { batchEnds } = chunk
  if (batchEnds === undefined) return true
  const previousEnd = batchEnds[bisect(0, batchEnds.length, at => batchEnds[at]! >= chunk[i - 1]!.index)]!
  return previousEnd < chunk[i]!.index
}

function checkReturned(name: string, returned: unknown, transaction: Transaction): void {
  if (Array.isArray(transaction.checkReturned(name, returned)))
    throw wrongType('It returned an array, which would be ignored. Pass each result to tx.emit(), and return nothing')
}
