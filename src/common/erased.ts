/* Stubs: entries whose payload was erased. They are never delivered to users. */
import { WalError } from './errors.js'

/** A registered symbol, because copyWal() may get its logs from different copies of this module. */
const ERASED: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.erased')

/** Marks a decoded entry as a stub, or an input of a `verbatim` batch as one to be stored as a stub. */
export function markErased<T extends object>(entry: T): T {
  ;(entry as { [ERASED]?: true })[ERASED] = true
  return entry
}

export function isErased(entry: object): boolean {
  return (entry as { [ERASED]?: true })[ERASED] === true
}

export function assertNotErased(entry: { readonly index: number }): void {
  if (!isErased(entry)) return
  const { index } = entry
  const message = `Entry ${index} was deleted and has been erased. replay() and tail() skip erased entries.`
  throw new WalError('WAL_ERASED', message, { index })
}
