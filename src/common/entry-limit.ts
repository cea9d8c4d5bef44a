/* Refuses a value that is far too large before it is serialized, which could exhaust the heap. */
import { RAISE_ENTRY_LIMIT, SPLIT_ADVICE, WalError } from './errors.js'

/** An entry that exceeds the limit by less than this is serialized, so that its error has the exact size. */
const MEASURED_EXCESS_BYTES = 1 << 20

/** `minBytes` must be a lower bound of the entry's size, so that nothing is refused that fits. */
export function assertMayFit(minBytes: number, maxEntryBytes: number): void {
  if (minBytes > maxEntryBytes + MEASURED_EXCESS_BYTES) throw farTooLarge(minBytes, maxEntryBytes)
}

function farTooLarge(minBytes: number, maxEntryBytes: number): WalError {
  const message = `Entry of at least ${minBytes} bytes exceeds maxEntryBytes (${maxEntryBytes}). ${RAISE_ENTRY_LIMIT}. ${SPLIT_ADVICE}`
  return new WalError('WAL_ENTRY_TOO_LARGE', message)
}

/** A lower bound of the stored size. It accepts headers that have not been validated. */
export function minHeaderBytes(headers: Readonly<Record<string, unknown>>): number {
  let bytes = 0
  for (const [name, value] of Object.entries(headers))
    if (typeof value === 'string') bytes += name.length + value.length
  return bytes
}
