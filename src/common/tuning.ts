/** Controls zero-filling past the write position. */
export interface PreallocationPolicy {
  /** Preallocation starts after small commits have written this many bytes to the segment. */
  afterBytes: number
  /** Maximum bytes preallocated at a time. */
  maxBytes: number
}

const KIB = 1 << 10
const MIB = 1 << 20
const BLOCK_BYTES = 4096

/**
 * Internal buffer sizes and thresholds. None affects observable behavior, so tests shrink them with `resize()` to cross
 * every boundary with a few entries. Read them at the point of use; do not copy them into constants.
 */
export const defaultSizes = {
  // ---- WebAssembly memory (allocated once at the default sizes)

  /** Buffer in which a commit is serialized, unless a batch needs more. */
  arenaBytes: MIB + 2 * BLOCK_BYTES,
  /** Largest read window checksummed in WebAssembly. Larger ones use the JavaScript loops. */
  stageBytes: MIB + 64 * KIB,

  // ---- writing

  /** A new commit starts when the next entry would exceed this size. */
  commitMaxBytes: MIB + 2 * BLOCK_BYTES,
  /** Queued commits are combined into writes of up to this size. */
  writeMaxBytes: 4 * MIB,
  preallocation: { afterBytes: 64 * KIB, maxBytes: MIB },
  /**
   * Distinct offsets that a 30-bit offset table slot can address: bytes within a commit, or alignment units within a
   * segment.
   */
  maxOffsets: 1 << 30,
  /** Larger commits skip preallocation, because extending the file is cheap relative to the write. */
  smallCommitBytes: 128 * KIB,
  /** Bytes of a segment that are compressed together. Larger blocks compress better and make point reads slower. */
  compressedBlockBytes: 16 * KIB,

  // ---- reading segments

  /** Bytes read and verified at a time. Exceeds `commitMaxBytes` so that a full commit is not read twice. */
  windowBytes: MIB + 4 * BLOCK_BYTES,
  /**
   * Bytes scanned at a time during recovery. Smaller than `windowBytes` because V8 switches to optimized WebAssembly
   * only between calls.
   */
  recoveryScanBytes: 256 * KIB,
  /** Growth of the active segment after which the watermark gets a new start for recovery. */
  recoveryStartBytes: 256 * KIB,
  /** Overlap between search windows. At least the longest header, so that none is missed at a boundary. */
  overlapBytes: 4 * KIB,
  /** A synchronous scan yields to the event loop after this many bytes. */
  turnBytes: 16 * MIB,

  // ---- cursors and gets

  /** Window of a lagging tail. Small because there may be many tails. */
  liveWindowBytes: 256 * KIB,
  /** A cursor's first window. Each later one is four times larger, so short reads stay cheap. */
  firstWindowBytes: 32 * KIB,
  /** Budget for all read windows of a log. Within it, cursors use full windows and read ahead. */
  windowBudgetBytes: 32 * MIB,
  /** Window size once that budget is exceeded, unless an entry or batch needs more. */
  smallWindowBytes: 64 * KIB,
  /** Default `chunkMaxBytes`. */
  chunkBytes: MIB,
  /** Preferred chunk size where batch boundaries allow it. */
  targetChunkBytes: 128 * KIB,
  /** Maximum size of the tail cache. */
  tailCacheBytes: 4 * MIB,
  /** Maximum blocks in the tail cache. Each has about 1 kB of overhead. */
  maxTailCacheBlocks: 4096,
  /** Unit in which the entry cache allocates and evicts. Entries larger than a quarter of it are not cached. */
  cachePageBytes: 64 * KIB,
  /** Reusable buffer for blocking point reads without WebAssembly. Larger reads allocate. */
  scratchBytes: 8 * KIB,
  /** Uncached `getSync()` calls for consecutive indexes after which the log reads ahead. */
  readAheadAfter: 32,
  /** How far such a call reads beyond its entry. */
  readAheadBytes: 16 * KIB,
  /** Largest gap between two entries that are read with one call. */
  coalesceGapBytes: 16 * KIB,
  /** Maximum size of a coalesced read. */
  coalesceMaxBytes: 256 * KIB,
  /** A key prefix is read by index if at most one in this many entries has it. Otherwise a scan is cheaper. */
  entriesPerPrefixMatch: 16,
  /** Distance between the offsets of an in-memory sparse index. */
  sparseIntervalBytes: 4 * KIB,
  /** The same for one that is loaded when memory is short. Such a range still fits in `scratchBytes`. */
  coarseIntervalBytes: 6 * KIB,
  /** Distance between the offsets of an index file. */
  indexIntervalBytes: 2 * KIB,
  /** Minimum distance between the commit boundaries at which a seek can start. */
  seekIntervalBytes: 64 * KIB,
  /** Sealed segments up to this size get no index file. */
  indexMinBytes: 4 * KIB,
  /** Idle segment files kept open for later reads. */
  maxIdleFiles: 128,

  // ---- keys

  /** A key table is written in slices of this size, or of a quarter of its keys. */
  keyTableSliceBytes: 2 * MIB,
  /** After asking this many filters of single tables, lookups get the merged filters that they have missed. */
  probesPerMerge: 1 << 16,
  /** Every 8th segment has a filter for the last 8, every 64th for the last 64, and so on. */
  filterTierFactor: 8,

  // ---- verifying and repairing

  /** Corrupt ranges reported individually. Bounds memory for a thoroughly corrupt file. */
  maxCorruptions: 1000,
  /** Longest run of lost entries after which salvage can still identify the next entry. */
  maxLostEntries: 4096,
  /** Bytes checksummed without a match before salvage considers only short entries. */
  identifyBytes: 64 * MIB,
  /** Bytes at the end of the log that are compared to detect an active writer. */
  fingerprintBytes: 64 * KIB,

  // ---- aggregates

  /** With `snapshots`, a key's state is stored after this many versions. */
  snapshotVersions: 100,
  /** A larger state is not stored, and a larger file is not read. Serializing this much blocks for seconds. */
  stateFileMaxBytes: 64 * MIB,

  // ---- streams

  /** Chunks that a stream accepts before yielding to the event loop. */
  chunksPerTurn: 1024,
  /** The time from one commit to the next, if nobody waits for it. See Linger. The docs state it. */
  lingerMs: 50,
}

export type Sizes = typeof defaultSizes

/** The current sizes for this thread. */
export const sizes: Readonly<Sizes> = { ...defaultSizes }

/** Overrides sizes in tests until the returned function is called. No value may exceed its default. */
export function resize(to: Partial<Sizes>): () => void {
  const before = { ...sizes }
  Object.assign(sizes, to)
  return () => void Object.assign(sizes, before)
}
