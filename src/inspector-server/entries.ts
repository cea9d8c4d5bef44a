import { createContext, runInContext } from 'node:vm'
import type { CursorOptions } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import { internalsOf } from '../core/internals.js'
import type { Chunk, Entry, EntryMetadata, WalReader } from '../core/types.js'
import { systemClock } from '../util/clock.js'
import { compileFilter, FilterError } from './filter.js'
import { type PayloadEncoding, payloadText } from './payload.js'

const PREVIEW_CHARACTERS = 300
const DETAIL_CHARACTERS = 1_000_000
const MAX_PAGE_ENTRIES = 500
const CHUNK_BYTES = 1 << 18
/** A search returns after this long, so that the client can show progress or cancel. */
const SEARCH_MS = 200
/** The inspector shares the application's event loop, and a regular expression can backtrack for hours. */
const FILTER_TIMEOUT_MS = 2000

export interface EntryView extends EntryMetadata {
  kind: 'json' | 'text' | 'hex'
  /** The stored payload. JSON is not re-serialized. */
  text: string
  /** Characters, or bytes for `'hex'`, omitted from the end of `text`. */
  omitted: number
}

export interface EntryPage {
  entries: EntryView[]
  /** The index at which to continue. */
  next: number
  /** Set if the page ends at unreadable entries. `next` is then the index after them. */
  error?: string
}

export function listEntries(reader: WalReader<unknown>, from: number, count: number): Promise<EntryPage> {
  const to = Math.max(from, reader.firstIndex) + Math.min(count, MAX_PAGE_ENTRIES) - 1
  return readPage(reader, { from, to, limit: count, deadline: Infinity }, chunk => chunk)
}

/** Finds entries that match the CEL `filter` and contain `search`, ignoring case. Either can be empty. */
export async function searchEntries(
  reader: WalReader<unknown>,
  { from, limit, filter, search }: { from: number; limit: number; filter: string; search: string },
): Promise<EntryPage> {
  const encoding = logEncoding(reader)
  const matches = filter.trim() === '' ? () => true : await compileFilter(filter, encoding)
  const needle = search.toLowerCase()
  const contains = (entry: Entry<Buffer>) =>
    needle === '' || (payloadText(entry, encoding)?.text ?? entry.data.toString()).toLowerCase().includes(needle)
  const context = createContext()
  const deadline = systemClock.monotonic() + SEARCH_MS
  return readPage(reader, { from, to: Infinity, limit, deadline }, chunk => {
    context['select'] = () => chunk.filter(entry => contains(entry) && matches(entry))
    try {
      return runInContext('select()', context, { timeout: FILTER_TIMEOUT_MS })
    } catch (error) {
      // Skipping to the entry after an undecodable one would drop the earlier matches of this chunk.
      throw error instanceof FilterError ? error : new FilterError(`Search failed: ${(error as Error).message}`)
    }
  })
}

async function readPage(
  reader: WalReader<unknown>,
  range: { from: number; to: number; limit: number; deadline: number },
  select: (chunk: Chunk<Buffer>) => readonly Entry<Buffer>[],
): Promise<EntryPage> {
  const page: EntryPage = { entries: [], next: Math.max(range.from, reader.firstIndex) }
  const to = Math.min(range.to, reader.committedIndex)
  if (page.next > to) return page
  try {
    for await (const chunk of storedChunks(reader, { from: page.next, to })) {
      for (const entry of select(chunk)) {
        page.entries.push(toView(entry, logEncoding(reader), PREVIEW_CHARACTERS))
        page.next = entry.index + 1
        if (page.entries.length >= Math.min(range.limit, MAX_PAGE_ENTRIES)) return page
      }
      page.next = chunk.lastIndex + 1
      if (systemClock.monotonic() > range.deadline) break
    }
    return page
  } catch (error) {
    if (!(error instanceof WalError) || error.code === 'WAL_CLOSED') throw error
    return { ...page, next: (error.lastIndex ?? error.index ?? page.next) + 1, error: error.message }
  }
}

export async function readEntry(reader: WalReader<unknown>, index: number): Promise<EntryView> {
  return toView(await storedEntry(reader, index), logEncoding(reader), DETAIL_CHARACTERS)
}

export async function storedEntry(reader: WalReader<unknown>, index: number): Promise<Entry<Buffer>> {
  for await (const [entry] of storedChunks(reader, { from: index, to: index })) if (entry !== undefined) return entry
  const message = `Entry ${index} does not exist. The last committed index is ${reader.committedIndex}.`
  throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index })
}

/** The first index at or after `timestamp`, or the next index if all entries are older. */
export async function indexAt(reader: WalReader<unknown>, timestamp: number): Promise<number> {
  for await (const [entry] of storedChunks(reader, { from: { timestamp }, chunkMaxEntries: 1, skipGaps: true }))
    if (entry !== undefined) return entry.index
  return reader.committedIndex + 1
}

function logEncoding(reader: WalReader<unknown>): PayloadEncoding {
  return internalsOf(reader)!.log.encoding
}

/** Reads undecoded entries, bypassing the application's schema and upcasting. */
async function* storedChunks(
  reader: WalReader<unknown>,
  options: Omit<CursorOptions<unknown>, 'live'>,
): AsyncGenerator<Chunk<Buffer>> {
  const cursor = internalsOf(reader)!.log.cursor({ ...options, live: false, raw: true, chunkMaxBytes: CHUNK_BYTES })
  try {
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) yield chunk as Chunk<Buffer>
  } finally {
    cursor.close()
  }
}

function toView(entry: Entry<Buffer>, encoding: PayloadEncoding, maxCharacters: number): EntryView {
  const { data, ...metadata } = entry
  const payload = payloadText(entry, encoding)
  if (payload === undefined) {
    const bytes = data.subarray(0, maxCharacters / 2)
    return { ...metadata, kind: 'hex', text: bytes.toString('hex'), omitted: data.length - bytes.length }
  }
  const kind = payload.kind === 'json' || isJsonDocument(payload.text) ? 'json' : 'text'
  const text = payload.text.slice(0, maxCharacters)
  return { ...metadata, kind, text, omitted: payload.text.length - text.length }
}

function isJsonDocument(text: string): boolean {
  if (!/^\s*[[{]/.test(text)) return false
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}
