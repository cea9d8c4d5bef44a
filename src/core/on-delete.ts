import { isDeletion } from './deletions.js'
import type { WalInternals } from './internals.js'
import type { EntryMetadata } from './types/entries.js'

/**
 * The rule of the `onDelete` option: it runs for every entry with a `firstVersion`, whatever the filters say. The main
 * callback then gets the entries that the filters accept, except those of `deleteKey()`.
 */
export class OnDeleteRule {
  readonly #options: { onDelete?: unknown }
  #warn: (() => void) | undefined

  /** `problem` is logged at the first deletion if there is no `onDelete`. */
  constructor({ log, logger }: WalInternals, options: { onDelete?: unknown }, problem: string) {
    this.#options = options
    this.#warn = () => logger?.error({ log: log.name, error: problem }, 'deletion received without onDelete')
  }

  /** Whether to call `onDelete` for an entry. Ask this first. */
  callsOnDelete({ firstVersion }: EntryMetadata): boolean {
    if (firstVersion === undefined) return false
    if (this.#options.onDelete !== undefined) return true
    this.#warn?.()
    this.#warn = undefined
    return false
  }

  /** Whether to call the step or `apply` for an entry. */
  callsHandler(entry: EntryMetadata): boolean {
    return this.#options.onDelete === undefined || !isDeletion(entry)
  }
}
