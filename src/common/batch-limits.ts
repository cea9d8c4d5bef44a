/* The limits of a batch. They are checked while it is put together, so that a refusal costs no more than the limit. */
import { assertMayFit, minHeaderBytes } from './entry-limit.js'
import { SPLIT_ADVICE, WalError } from './errors.js'

/**
 * Each entry takes a few hundred bytes of heap until its commit, however short it is, so `maxBatchBytes` alone does not
 * bound memory. Only new batches are checked: a copy must take whatever its source has stored.
 */
export const MAX_BATCH_ENTRIES = 1_000_000

export function assertBatchEntries(count: number): void {
  if (count <= MAX_BATCH_ENTRIES) return
  const message = `Batch of at least ${count} entries exceeds the limit of ${MAX_BATCH_ENTRIES}. Put several records in one entry. ${SPLIT_ADVICE}`
  throw new WalError('WAL_BATCH_TOO_LARGE', message)
}

/** `bytes` may be the size of only the batch's first entries. */
export function assertBatchBytes(bytes: number, maxBatchBytes: number): void {
  if (bytes <= maxBatchBytes) return
  const message = `Batch of at least ${bytes} bytes exceeds maxBatchBytes (${maxBatchBytes}). Raise the option. ${SPLIT_ADVICE}`
  throw new WalError('WAL_BATCH_TOO_LARGE', message)
}

interface LimitedLog {
  readonly sizeLimits: { readonly maxEntryBytes: number; readonly maxBatchBytes: number }
}

/** Adds up the payloads and headers of a batch as it is encoded. The log checks again when it knows the exact size. */
export class BatchSize {
  readonly #log: LimitedLog
  #limits: LimitedLog['sizeLimits'] | undefined
  #bytes = 0
  #isEmpty = true

  constructor(log: LimitedLog) {
    this.#log = log
  }

  /** Returns `payload`. Throws WAL_BATCH_TOO_LARGE or WAL_ENTRY_TOO_LARGE if it does not fit, and then does not count it. */
  add(payload: Uint8Array, headers?: Readonly<Record<string, string>>): Uint8Array {
    const bytes = payload.length + (headers ? minHeaderBytes(headers) : 0)
    if (headers) assertMayFit(bytes, this.#sizeLimits.maxEntryBytes)
    // A batch of one entry is limited only by maxEntryBytes, like append().
    if (!this.#isEmpty) assertBatchBytes(this.#bytes + bytes, this.#sizeLimits.maxBatchBytes)
    this.#isEmpty = false
    this.#bytes += bytes
    return payload
  }

  get #sizeLimits(): LimitedLog['sizeLimits'] {
    this.#limits ??= this.#log.sizeLimits
    return this.#limits
  }
}
