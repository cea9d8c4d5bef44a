import { WalError } from '../core/errors.js'
import { StoreError } from './store-error.js'

export function fenced(store: string, what: string): WalError {
  const message = `Another shipper writes to the archive in ${store}: ${what} This one has stopped, and the log goes on. Of the two let only one run, or give one of them an archive of its own.`
  return new WalError('WAL_FENCED', message)
}

export function noArchive(store: string): WalError {
  const message = `There is no archive in ${store}. Look at the address, the bucket and the prefix; shipWal() makes one.`
  return new WalError('WAL_NOT_FOUND', message)
}

export function emptyArchive(store: string): WalError {
  const message = `The archive in ${store} has no objects: nothing has been shipped to it yet, or somebody has deleted them.`
  return new WalError('WAL_NOT_FOUND', message)
}

export interface DamagedObject {
  name: string
  reason: string
  kind: 'missing' | 'corrupt'
  /** Entries that only this object had; the last one below the first for none. */
  firstIndex: number
  lastIndex: number
}

export function damagedArchive(store: string, damage: DamagedObject, advice: string): WalError {
  const { name, reason, kind, firstIndex, lastIndex } = damage
  const hasEntries = lastIndex >= firstIndex
  const lost = hasEntries ? `entries ${firstIndex} to ${lastIndex} are lost` : 'no entry is concerned'
  const message = `The object ${name} of the archive in ${store} ${reason}: ${lost}. ${advice}`
  const range = hasEntries ? { firstIndex, lastIndex } : {}
  return new WalError('WAL_CORRUPT', message, { kind, segment: name, ...range })
}

const ADVICE: Partial<Record<StoreError['kind'], string>> = {
  refused: 'Look at the credentials and what they allow.',
  misconfigured: 'Look at the address, the bucket and the prefix.',
  full: 'Make room there.',
}

/** What the store said, as an error of ours; errors of ours, and reasons of signals, pass unchanged. */
export function storeFailure(store: string, doing: string, error: unknown): unknown {
  if (!(error instanceof StoreError)) return error
  const said = error.message.replace(/\.?$/, '.')
  if (error.kind === 'unsupported') return new WalError('WAL_UNSUPPORTED', said, { cause: error })
  const code = error.kind === 'full' ? 'WAL_NO_SPACE' : 'WAL_IO'
  const advice = ADVICE[error.kind] ?? 'See the cause.'
  return new WalError(code, `${said} That happened while ${doing} in ${store}. ${advice}`, { cause: error })
}
