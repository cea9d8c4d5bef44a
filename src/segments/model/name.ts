const DIGITS = 16
const PATTERN = /^\d{16}-\d{16}\.wal$/

/** `<segment id>-<first index>.wal`, zero-padded so that names sort as numbers do. */
export function segmentName(id: number, firstIndex: number): string {
  return `${pad(id)}-${pad(firstIndex)}.wal`
}

/** The numbers in a segment's name; undefined for every other name. */
export function parseSegmentName(name: string): { id: number; firstIndex: number } | undefined {
  if (!PATTERN.test(name)) return undefined
  return { id: Number(name.slice(0, DIGITS)), firstIndex: Number(name.slice(DIGITS + 1, 2 * DIGITS + 1)) }
}

/** The name of a sealed segment's index file. */
export function indexName(segment: string): string {
  return segment.replace(/\.wal$/, '.idx')
}

/** The name of the segment that an index is of. */
export function segmentOf(index: string): string {
  return `${index.slice(0, -'idx'.length)}wal`
}

const INDEX_PATTERN = /^\d{16}-\d{16}\.idx$/

/** What the names in a log's directory are. */
export interface Catalog {
  segments: { name: string; id: number; firstIndex: number }[]
  hasManifest: boolean
  hasWatermark: boolean
  /** Our own unfinished files: removed at the next open for write. */
  temporary: string[]
  indexes: string[]
  hasInventory: boolean
  /** Names of somebody else: left alone and reported. */
  foreign: string[]
}

export const MANIFEST_NAME = 'manifest'
export const WATERMARK_NAME = 'watermark'
export const LOCK_NAME = 'lock'
export const CONSUMERS_NAME = 'consumers'
export const CLOCK_NAME = 'clock'
/** Space held back for a full disk, in parts. */
export const RESERVE_NAMES = ['reserve-1', 'reserve-2', 'reserve-3', 'reserve-4']
export const NEXT_SEGMENT_NAME = 'next.tmp'
export const NEW_MANIFEST_NAME = 'manifest.tmp'
export const NEW_INDEX_NAME = 'index.tmp'
/** What the headers of the sealed segments say, all in one file. */
export const HEADER_CACHE_NAME = 'header-cache'
export const NEW_HEADER_CACHE_NAME = 'header-cache.tmp'
/** Says what a directory that is still being made is to become. */
export const STAGING_NAME = 'draft.tmp'
/** With a number where the plain name is taken: see createAnew. Marks were once made so too. */
const OWN_TEMPORARY = /^(next|manifest|watermark|index|header-cache|draft)(~[1-9]\d*)?\.tmp$/
const OWN = new Set([
  ...[MANIFEST_NAME, WATERMARK_NAME, HEADER_CACHE_NAME, LOCK_NAME, CONSUMERS_NAME, CLOCK_NAME],
  ...RESERVE_NAMES,
])

/** Sorts a directory's names by what they are. Names that only look like ours are foreign: nothing is matched by prefix. */
export function classifyNames(names: readonly string[]): Catalog {
  const catalog: Catalog = {
    segments: [],
    hasManifest: names.includes(MANIFEST_NAME),
    hasWatermark: names.includes(WATERMARK_NAME),
    temporary: [],
    indexes: [],
    hasInventory: names.includes(HEADER_CACHE_NAME),
    foreign: [],
  }
  for (const name of names) {
    const segment = parseSegmentName(name)
    if (segment !== undefined) catalog.segments.push({ name, ...segment })
    else if (INDEX_PATTERN.test(name)) catalog.indexes.push(name)
    else if (OWN_TEMPORARY.test(name)) catalog.temporary.push(name)
    else if (!OWN.has(name)) catalog.foreign.push(name)
  }
  catalog.segments.sort((a, b) => a.id - b.id)
  return catalog
}

function pad(n: number): string {
  return String(n).padStart(DIGITS, '0')
}
