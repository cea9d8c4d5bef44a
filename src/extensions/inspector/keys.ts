import { WalError } from '../../common/errors.js'
import { internalsOf } from '../../common/internals.js'
import type { WalBase } from '../../common/types/log.js'
import { firstStored } from '../admin/stored-entries.js'

const PAGE_KEYS = 100

/** A key with its last entry, or with the reason why that entry cannot be read. */
export type KeyRow = { key: string } & ({ version: number; index: number; timestamp: number } | { error: string })

export interface KeyPage {
  keys: KeyRow[]
  /** The `after` value of the next page. Undefined on the last page. */
  next: string | undefined
}

/** Lists one page of keys in sorted order. An empty `after` starts at the first key. */
export async function listKeys(reader: WalBase<unknown>, prefix: string, after: string): Promise<KeyPage> {
  const names = await reader.keys({ ...scopeOf(prefix), after: after || undefined, limit: PAGE_KEYS + 1 }).toArray()
  const keys: KeyRow[] = []
  for (const key of names.slice(0, PAGE_KEYS)) {
    try {
      // Undefined if the key was removed after it was listed.
      const entry = await firstStored(internalsOf(reader)!.log, { key, reverse: true })
      if (entry !== undefined)
        keys.push({ key, version: entry.version!, index: entry.index, timestamp: entry.timestamp })
    } catch (error) {
      if (!(error instanceof WalError) || error.code === 'WAL_CLOSED') throw error
      keys.push({ key, error: error.message })
    }
  }
  return { keys, next: names.length > PAGE_KEYS ? names[PAGE_KEYS - 1] : undefined }
}

/** The `after` value of the page that ends with `key`. keys() only reads forward, so this starts at the first key. */
export async function previousPage(reader: WalBase<unknown>, prefix: string, key: string): Promise<string> {
  const [next] = await reader.keys({ ...scopeOf(prefix), after: key, limit: 1 }).toArray()
  const recent: string[] = []
  for await (const name of reader.keys(scopeOf(prefix))) {
    if (name === next) break
    if (recent.push(name) > PAGE_KEYS + 1) recent.shift()
  }
  return recent.length > PAGE_KEYS ? recent[0]! : ''
}

function scopeOf(prefix: string): { keyPrefix?: string } {
  return prefix === '' ? {} : { keyPrefix: prefix }
}
