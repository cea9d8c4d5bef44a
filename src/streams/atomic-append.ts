import { decodeData, json, lineInputOf } from '../codec/encodings/encoding.js'
import type { CursorOptions, Log, LogCursor } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type { Encoding, Entry, EntryInput } from '../core/types/entries.js'
import type { IndexRange } from '../core/types/reports.js'
import { builtin } from '../util/builtins.js'
import { onInterruption, waitForSettled } from './lifecycle.js'

/** While a disk hangs, every retry stays in memory, even after its client has left. No server can limit those. */
const MAX_WAITING_BYTES = 64 << 20
/** Approximate memory of a waiting request, and of the objects of one entry. */
const OVERHEAD = { upload: 16 << 10, entry: 512 }
const CODES = { 400: 'WAL_INVALID_ENTRY', 413: 'WAL_BATCH_TOO_LARGE', 422: 'WAL_MISMATCH' } as const

/** What an upload needs of a log. */
export interface AtomicLog {
  readonly encoding: Encoding<never, unknown>
  readonly deletesConsumed: boolean | undefined
  /** The memory of this process's complete uploads that wait for the log. */
  waitingBytes: number
  /** Appends a batch with `expectedVersion: 0`. Success and a conflict both mean that the key's entries are committed. */
  create(key: string, entries: readonly EntryInput<Uint8Array>[]): Promise<IndexRange>
  /** Absent if every commit is durable. */
  settled?(index: number): Promise<void>
  /** Reports a failure, and a truncation that can remove the entries. */
  onEnd(listener: (error: Error | undefined) => void): () => void
  cursor(options: CursorOptions<unknown>): LogCursor<unknown>
}

/** For a log that this process writes. */
export function atomicLog(log: Log<unknown, never>, deletesConsumed: boolean | undefined): AtomicLog {
  return {
    encoding: log.encoding,
    deletesConsumed,
    waitingBytes: 0,
    onEnd: listener => onInterruption(log, listener),
    cursor: options => log.cursor(options),
    settled: index => waitForSettled(log, index),
    async create(key, entries) {
      try {
        const range = log.acceptEncoded(entries, { key, expectedVersion: 0 })
        if (range.count > 0) await log.committed(range.lastIndex)
        return range
      } catch (error) {
        return log.confirmRejection(error)
      }
    },
  }
}

/**
 * Appends the payloads as one batch if the key has no entries, and compares them with its entries otherwise. The batch is
 * the only thing that is stored, so a crash leaves nothing to clean up, and attempts may overlap.
 *
 * With a `flaw`, it appends nothing. It still looks at the key, because a deploy can change the schema or a limit between
 * two attempts, and a sender takes 400 or 413 as leave to send the records again under another key.
 */
export async function appendOnce(log: AtomicLog, key: string, payloads: readonly Buffer[], flaw: Error | undefined) {
  if (flaw !== undefined && !('statusCode' in flaw)) throw flaw
  if (log.waitingBytes > MAX_WAITING_BYTES)
    throw new WalError('WAL_OVERLOADED', 'Too many uploads are waiting for the log. Retry after a pause')

  const bytes = payloads.reduce((sum, payload) => sum + payload.length + OVERHEAD.entry, OVERHEAD.upload)
  let interruption: Error | undefined
  const unsubscribe = log.onEnd(error => (interruption ??= error))
  log.waitingBytes += bytes
  try {
    let duplicate = false
    const lastIndex = await create(log, key, payloads, flaw).catch((error: WalError) => {
      if (error.code !== 'WAL_WRONG_EXPECTED_VERSION') throw error
      if (error.actual !== payloads.length) throw reused()
      duplicate = true
      return findStored(log, key, payloads)
    })
    await log.settled?.(lastIndex)
    if (interruption !== undefined) throw interruption
    return { duplicate, firstIndex: lastIndex - payloads.length + 1, lastIndex }
  } finally {
    log.waitingBytes -= bytes
    unsubscribe()
  }
}

async function create(log: AtomicLog, key: string, payloads: readonly Buffer[], flaw?: Error): Promise<number> {
  // An empty batch only checks the key.
  if (flaw !== undefined) return log.create(key, []).then(() => Promise.reject(flaw))
  const entries = payloads.map(data => ({ data, key }))
  try {
    return (await log.create(key, entries)).lastIndex
  } catch (error) {
    const { code } = error as WalError
    if (code !== 'WAL_ENTRY_TOO_LARGE' && code !== 'WAL_BATCH_TOO_LARGE') throw error
    return create(log, key, [], refusal(413, 'The upload, or one of its records, is too large', error as Error))
  }
}

/** Returns the index of the key's last entry, if the log still has each of the payloads. */
async function findStored(log: AtomicLog, key: string, payloads: readonly Buffer[]): Promise<number> {
  const encoding = withoutSchema(log.encoding)
  const cursor = log.cursor({ key, from: 'start', live: false, raw: true, skipGaps: true })
  try {
    let version = 0
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
      for (const stored of chunk as readonly Entry<Buffer>[]) {
        if (stored.version !== ++version || !isSame(encoding, stored, payloads[version - 1]!)) throw reused()
        if (version === payloads.length) return stored.index
      }
    }
    // A key that is still in use, as after deleteKey(), would fail every retry here.
    await log.create(key, []).catch((error: WalError) => {
      throw error.code === 'WAL_WRONG_EXPECTED_VERSION' ? reused() : error
    })
    // Not WAL_MISMATCH, which would blame a sender whose input may be the same.
    throw new WalError('WAL_TRUNCATED', 'The entries of an upload were deleted before its retry could be compared')
  } finally {
    cursor.close()
  }
}

/** Equal values can have other bytes: encryption adds a nonce, and a sender may write properties in any order. */
function isSame(encoding: Encoding<never, unknown>, stored: Entry<Buffer>, sent: Buffer): boolean {
  if (stored.data.equals(sent)) return true
  if (lineInputOf(encoding)?.lossy) return false
  const decode = (bytes: Buffer) => decodeData(encoding, Buffer.from(bytes), stored.index, stored)
  // A clone equals only plain data. Instances of a class could differ in private fields, which no comparison sees.
  const { serialize, deserialize } = builtin('v8')
  return builtin('util').isDeepStrictEqual(decode(stored.data), deserialize(serialize(decode(sent))))
}

/** Also leaves out `upcast`. Returns any encoding but `json()` as it is. */
export function withoutSchema(encoding: Encoding<never, unknown>): Encoding<never, unknown> {
  const { as, lossy } = lineInputOf(encoding) ?? {}
  return as === 'json' ? json({ lossy }) : encoding
}

/** The only source of `statusCode`. Frameworks send the message to the client, so it may speak only of the input. */
export function refusal(statusCode: keyof typeof CODES, message: string, cause?: Error): WalError {
  const { line, chunk } = (cause ?? {}) as Partial<WalError>
  const details = { statusCode, cause, ...(line && { line }), ...(chunk && { chunk }) }
  return new WalError(CODES[statusCode], message, details)
}

function reused(): WalError {
  return refusal(422, 'The idempotency key is in use, and its records differ from these or cannot be compared')
}
