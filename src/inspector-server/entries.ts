import { WalError } from '../core/errors.js'
import type { WalReader } from '../core/types.js'
import type { Clock } from '../util/clock.js'
import { Refusal } from './answer.js'
import { filterOf } from './filter.js'
import { type ShownEntry, shownEntry } from './shown-entry.js'

/** Characters of an entry in a list, and of one that is shown alone. */
const LISTED_CHARACTERS = 300
const SHOWN_CHARACTERS = 1_000_000
const MOST_ENTRIES = 500
/** A window ends here even if it has fewer entries, so that large ones do not fill memory. */
const WINDOW_BYTES = 1 << 20
/** How long a search goes on before it tells how far it is. */
const SEARCH_MS = 200

/** What of a log was read for the page. `error`: why it ends where it ends. */
export interface Window {
  entries: ShownEntry[]
  /** Index of the first entry that was not looked at. */
  next: number
  error?: string
}

/** Entries from an index on, as many as asked for and fit. */
export async function windowOf(reader: WalReader<unknown>, from: number, count: number): Promise<Window> {
  const first = Math.max(from, reader.firstIndex)
  const window: Window = { entries: [], next: first }
  const to = Math.min(reader.committedIndex, first + Math.min(count, MOST_ENTRIES) - 1)
  if (first > to) return window
  const cursor = reader.replay({ from: first, to, chunkMaxBytes: WINDOW_BYTES })
  try {
    for await (const chunk of cursor.chunks()) {
      window.entries.push(...chunk.map(entry => shownEntry(entry, LISTED_CHARACTERS)))
      window.next = chunk.lastIndex + 1
    }
    return window
  } catch (error) {
    return { ...window, ...passing(error, window.next) }
  }
}

/** One entry, in full or nearly so. */
export async function entryAt(reader: WalReader<unknown>, index: number): Promise<ShownEntry> {
  return shownEntry(await reader.get(index), SHOWN_CHARACTERS)
}

/** The first index whose entry is not before that time; the next one to be written where there is none. */
export async function indexAt(reader: WalReader<unknown>, timestamp: number): Promise<number> {
  const { value } = await reader.replay({ from: { timestamp }, chunkMaxEntries: 1, skipGaps: true }).next()
  return value?.index ?? reader.committedIndex + 1
}

/** Entries that a filter fits, from an index on: those of a fifth of a second, so that a page can show how far it is, and stop. */
export async function found(
  reader: WalReader<unknown>,
  { from, filter, limit }: { from: number; filter: string; limit: number },
  clock: Clock,
): Promise<Window> {
  const fits = filterOf(filter)
  const until = clock.monotonic() + SEARCH_MS
  const window: Window = { entries: [], next: Math.max(from, reader.firstIndex) }
  if (window.next > reader.committedIndex) return window
  try {
    for await (const chunk of reader.replay({ from: window.next, chunkMaxBytes: WINDOW_BYTES }).chunks()) {
      for (const entry of chunk) {
        if (fits(entry)) window.entries.push(shownEntry(entry, LISTED_CHARACTERS))
        window.next = entry.index + 1
        if (window.entries.length >= Math.min(limit, MOST_ENTRIES)) return window
      }
      window.next = chunk.lastIndex + 1
      if (clock.monotonic() > until) return window
    }
    return window
  } catch (error) {
    return { ...window, ...passing(error, window.next) }
  }
}

/** Where reading can go on behind what could not be read. */
function passing(error: unknown, next: number): { next: number; error: string } {
  if (error instanceof Refusal || !(error instanceof WalError)) throw error
  return { next: (error.lastIndex ?? error.index ?? next) + 1, error: error.message }
}
