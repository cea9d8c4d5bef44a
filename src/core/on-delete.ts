import { isDeletion } from './deletions.js'
import { metadataOf } from './entry.js'
import type { WalInternals } from './internals.js'
import type { ConsumerOptions, Entry, EntryMetadata } from './types.js'

type Filters<T> = Pick<ConsumerOptions<T>, 'filter' | 'filterMetadata'>

/**
 * The rule of the `onDelete` option: it runs for every entry with a `firstVersion`, whatever the filters say. The main
 * callback then gets the entries that the filters accept, except those of `deleteKey()`.
 */
export class OnDeleteRule<T> {
  /** Read with these in place of the user's filters. `keyPrefix` needs no change. */
  readonly filters: Filters<T>
  readonly #options: Filters<T> & { onDelete?: unknown }
  #warn: (() => void) | undefined

  /** `problem` is logged at the first deletion if there is no `onDelete`. */
  constructor({ log, logger }: WalInternals, options: Filters<T> & { onDelete?: unknown }, problem: string) {
    this.#options = options
    // Without a logger, only the level `error` becomes a process warning.
    this.#warn = () => logger?.error({ log: log.name, error: problem }, 'deletion received without onDelete')
    this.filters = { filter: this.#widen(options.filter), filterMetadata: this.#widen(options.filterMetadata) }
  }

  /** Whether to call `onDelete` for an entry. Ask this first. */
  callsOnDelete({ firstVersion }: EntryMetadata): boolean {
    if (firstVersion === undefined) return false
    if (this.#options.onDelete !== undefined) return true
    this.#warn?.()
    this.#warn = undefined
    return false
  }

  /** Whether to call the step or `apply` for an entry that `filters` have accepted. */
  callsHandler(entry: Entry<T>): boolean {
    const { onDelete, filter, filterMetadata } = this.#options
    if (onDelete === undefined || entry.firstVersion === undefined) return true
    if (isDeletion(entry) || (filterMetadata && !filterMetadata(metadataOf(entry)))) return false
    return filter === undefined || filter(entry)
  }

  #widen<E extends EntryMetadata>(filter: ((entry: E) => boolean) | undefined): typeof filter {
    return filter && (entry => this.callsOnDelete(entry) || filter(entry))
  }
}
