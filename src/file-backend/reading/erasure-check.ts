import type { ReadableLog } from '../../common/backend/log.js'
import { findDeletion } from '../../common/deletions.js'
import { WalError } from '../../common/errors.js'
import type { EntryMetadata } from '../../common/types/entries.js'
import { forEachDeletedKey, type SearchableKeyIndex } from './deletion-search.js'

export interface ErasureCheckConfig {
  log: Pick<ReadableLog<unknown>, 'name' | 'erasures' | 'committedIndex'>
  keyIndex: SearchableKeyIndex
  keyPrefix: string | undefined
  /** The read may omit whatever the entries up to this index have deleted. */
  knownIndex: () => number
  /** The log's `erasures` when the read began. */
  erasures: number | undefined
}

/**
 * Decides whether a read with a fixed end may skip a stub. If a key is replaced after that end and then compacted, the read
 * would skip the old value and end before the new one, as if the key had never existed.
 *
 * compact() counts an erasure in the manifest before it writes a stub, and applies only deletions that are published by
 * then. So an erasure that was counted before the read began is harmless, and each later one needs one search.
 */
export class ErasureCheck {
  readonly #config: ErasureCheckConfig
  /** The keys of the read with a deletion after `knownIndex`, as of the erasure with the number `#erasures`. */
  readonly #deletedKeys = new Set<string>()
  #erasures: number | undefined

  constructor(config: ErasureCheckConfig) {
    this.#config = config
    this.#erasures = config.erasures
  }

  /** While this is false, every stub can be skipped. A follower must have refreshed its state since it read them. */
  get isNeeded(): boolean {
    return this.#erasures !== this.#config.log.erasures || this.#deletedKeys.size > 0
  }

  /** Rejects if one of the stubs may have been live when the read began. */
  async assertSkippable(stubs: readonly EntryMetadata[]): Promise<void> {
    await this.#findDeletedKeys()

    // Only the stub of a deletion keeps its key. Any other could belong to one of the keys.
    const keys = this.#deletedKeys
    const index = stubs.find(({ key }) => (key === undefined ? keys.size > 0 : keys.has(key)))?.index
    if (index === undefined) return

    throw erasedDuringRead(this.#config.log.name, index)
  }

  async #findDeletedKeys(): Promise<void> {
    const { log, keyIndex, keyPrefix = '', knownIndex } = this.#config
    const { erasures } = log
    if (erasures === this.#erasures) return

    const range = { firstIndex: knownIndex() + 1, lastIndex: log.committedIndex }
    if (range.firstIndex <= range.lastIndex) {
      await forEachDeletedKey(keyIndex, { range, isWanted: key => key.startsWith(keyPrefix) }, key => {
        const firstVersion = findDeletion(keyIndex, key, range)?.firstVersion ?? 1
        if (firstVersion > 1) this.#deletedKeys.add(key)
      })
    }
    this.#erasures = erasures
  }
}

function erasedDuringRead(name: string, index: number): WalError {
  const message = `Cannot read past erased entry ${index} of ${name}: compact() ran during this read, and may have erased entries that were live when it began. Discard what was read and read again. A consumer, or tail() without 'to', is not affected.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index })
}
