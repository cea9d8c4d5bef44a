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

/** Where the files of a log are, and what its manifest says of them. */
export interface ChainSource {
  fs: FileSystem
  directory: string
  format: Format
  manifest: Manifest
  catalog: Catalog
}

export interface KnownChain {
  chain: Chain
  /** Id of the newest segment in the inventory; 0 where that is missing or of no use. */
  listedUpTo: number
}

/**
 * The chain of a log. Where there is an inventory that fits, the headers of what it lists are not read, which the first reader of each of
 * them makes up for. Whatever is odd, a name or a link, or if something would have to be removed: then the files themselves have the say.
 */
export async function readChain(source: ChainSource): Promise<KnownChain> {
  const { fs, directory, format, manifest, catalog } = source
  const mayList = catalog.hasInventory && catalog.segments.length > sizes.inventoryMinSegments
  // What went wrong is found again by reading all headers, or does not matter.
  const known = mayList ? await chainByInventory(source).catch(() => undefined) : undefined
  if (known !== undefined) return known
  const files = await readSegmentFiles(fs, directory, format, catalog)
  return { chain: buildChain(files, manifest), listedUpTo: 0 }
}

/**
 * The newest segment that is listed, and those behind it, are read. The header of that one names the segment before it, with the checksum
 * of that one's last commit, which goes on from the one before that, and so on: who has this header has a log with the segments listed.
 */
async function chainByInventory(source: ChainSource): Promise<KnownChain | undefined> {
  const { fs, directory, format, manifest, catalog } = source
  const inventory = await readHeaderCache(fs, directory, manifest)
  if (inventory === undefined) return undefined
  const last = inventory.headerAt(inventory.count - 1)
  const at = catalog.segments.findLastIndex(({ id }) => id === last.id)
  const older = await listedSegments(source, inventory, at)
  const oldest = older?.[0]
  if (older === undefined || oldest === undefined) return undefined
  const files = await readSegmentFiles(fs, directory, format, { ...catalog, segments: catalog.segments.slice(at) })
  const { header } = files[0]!
  if (!areSameHeaders(header, last)) return undefined
  // Else a crash has left some that are to be removed, or one is missing.
  if (lowestIndexOf(oldest) > manifest.firstIndex || oldest.lastIndex < manifest.firstIndex) return undefined
  const chain = buildChain(files, { ...manifest, firstIndex: Math.max(manifest.firstIndex, lowestIndexOf(files[0]!)) })
  if (chain.linked[0] !== files[0] || chain.below.length + chain.dead.length > 0) return undefined
  return { chain: { ...chain, firstIndex: manifest.firstIndex, older }, listedUpTo: last.id }
}

/** The first `count` segments of the directory, by what the inventory says; undefined where it does not list each of them. */
async function listedSegments(
  { directory, catalog, manifest }: ChainSource,
  inventory: HeaderCache,
  count: number,
): Promise<LazySegment[] | undefined> {
  // What was removed at the front since is in the inventory still.
  const first = inventory.count - 1 - count
  const epochs = new KnownEpochs(manifest)
  const segments: LazySegment[] = []
  for (let i = 0; i < count; i++) {
    if (i > 0 && i % ITEMS_PER_TURN === 0) await nextTurn()
    const { name, id, firstIndex } = catalog.segments[i]!
    if (!inventory.has(first + i, id, firstIndex) || epochs.contradict(id, inventory.epochAt(first + i)))
      return undefined
    segments.push(new LazySegment(`${directory}/${name}`, inventory, first + i))
  }
  return segments
}
