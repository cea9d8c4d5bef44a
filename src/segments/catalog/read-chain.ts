import type { HeaderCache } from '../../codec/metadata/header-cache.js'
import type { Manifest } from '../../codec/metadata/manifest.js'
import { areSameHeaders } from '../../codec/metadata/segment-header.js'
import type { Format } from '../../codec/record/format.js'
import { sizes } from '../../core/tuning.js'
import type { FileSystem } from '../../file-system/types.js'
import { nextTurn } from '../../util/timers.js'
import { KnownEpochs } from '../model/epoch.js'
import type { Catalog } from '../model/name.js'
import { buildChain, type Chain } from './chain.js'
import { ITEMS_PER_TURN, readHeaderCache } from './header-cache.js'
import { LazySegment } from './lazy-segment.js'
import { lowestIndexOf } from './links.js'
import { readSegmentFiles } from './load.js'

export interface ChainSource {
  fs: FileSystem
  directory: string
  format: Format
  manifest: Manifest
  catalog: Catalog
}

export interface LoadedChain {
  chain: Chain
  /** ID of the newest segment in the header cache, or 0 if the cache is missing or unusable. */
  lastCachedId: number
}

/**
 * Loads the segment chain. If the header cache matches the directory, cached segments are validated on first use
 * instead of now. On any mismatch, or if a file would have to be deleted, all headers are read from the segments.
 */
export async function readChain(source: ChainSource): Promise<LoadedChain> {
  const { fs, directory, format, manifest, catalog } = source
  const useCache = catalog.hasHeaderCache && catalog.segments.length > sizes.headerCacheMinSegments
  // Ignore errors here. Reading all headers reports any that matter.
  const known = useCache ? await chainFromCache(source).catch(() => undefined) : undefined
  if (known !== undefined) return known
  const files = await readSegmentFiles(fs, directory, format, catalog)
  return { chain: buildChain(files, manifest), lastCachedId: 0 }
}

/**
 * Reads only the newest cached segment and those after it. Its header holds the CRC of its predecessor's last commit,
 * and commit CRCs are chained, so a matching header shows that the cache describes this history of the log.
 */
async function chainFromCache(source: ChainSource): Promise<LoadedChain | undefined> {
  const { fs, directory, format, manifest, catalog } = source
  const cache = await readHeaderCache(fs, directory, manifest)
  if (cache === undefined) return undefined
  const last = cache.headerAt(cache.count - 1)
  const at = catalog.segments.findLastIndex(({ id }) => id === last.id)
  const older = await cachedSegments(source, cache, at)
  const oldest = older?.[0]
  if (older === undefined || oldest === undefined) return undefined
  const files = await readSegmentFiles(fs, directory, format, { ...catalog, segments: catalog.segments.slice(at) })
  const { header } = files[0]!
  if (!areSameHeaders(header, last)) return undefined
  // A segment is missing, or an interrupted head truncation left segments to delete.
  if (lowestIndexOf(oldest) > manifest.firstIndex || oldest.lastIndex < manifest.firstIndex) return undefined
  const chain = buildChain(files, { ...manifest, firstIndex: Math.max(manifest.firstIndex, lowestIndexOf(files[0]!)) })
  if (chain.linked[0] !== files[0] || chain.below.length + chain.dead.length > 0) return undefined
  return { chain: { ...chain, firstIndex: manifest.firstIndex, older }, lastCachedId: last.id }
}

/** Loads the first `count` segments from the cache. Resolves to undefined if any of them is not cached. */
async function cachedSegments(
  { directory, catalog, manifest }: ChainSource,
  cache: HeaderCache,
  count: number,
): Promise<LazySegment[] | undefined> {
  // The cache may still list segments that retention has deleted.
  const first = cache.count - 1 - count
  const epochs = new KnownEpochs(manifest)
  const segments: LazySegment[] = []
  for (let i = 0; i < count; i++) {
    if (i > 0 && i % ITEMS_PER_TURN === 0) await nextTurn()
    const { name, id, firstIndex } = catalog.segments[i]!
    if (!cache.has(first + i, id, firstIndex) || epochs.contradict(id, cache.epochAt(first + i))) return undefined
    segments.push(new LazySegment(`${directory}/${name}`, cache, first + i))
  }
  return segments
}
