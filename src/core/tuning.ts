/**
 * Every size inside the log that nobody sets, in one place: how much is read, gathered, kept and handed out at a time. None of them
 * changes what a log means, so a test may make all of them small (`resize`), and then crosses with a few entries each boundary that a
 * busy log crosses with megabytes. Read where they are used, never copied into a constant.
 */
export interface Sizes {
  // ---- memory of the kernel (codec/kernel.ts lays it out once, by the defaults; smaller ones use a part of it)

  /** What commits are gathered in, unless a batch needs more. */
  arenaBytes: number
  /** The longest window that is checksummed by the kernel; longer ones by the loops in JavaScript. */
  stageBytes: number
  /** Entries that the kernel notes in one call. */
  scanSlots: number
  /** Page-aligned memory for direct writes of what lies elsewhere; whole blocks. */
  bounceBytes: number

  // ---- writing

  /** A commit is complete when the next entry would make it longer than this. */
  commitMaxBytes: number
  /** Commits are written together up to this many bytes: large writes are faster. */
  writeMaxBytes: number
  preallocation: PreallocationPolicy
  /**
   * How many places a segment has that a table of offsets can tell, which has 30 bits for each: bytes of a commit as it is laid out, of a
   * segment units of its format's alignment.
   */
  places: number
  /** Larger commits gain nothing from zeros ahead: what extending the file costs is little beside writing them. */
  smallCommitBytes: number
  /** Memory shared with the writer thread, in pages of 64 KiB: room for two of the largest writes of a busy log. */
  handOverPages: number

  // ---- reading segments

  /** How much of a segment is read and verified at a time: more than the largest commit of a busy log, or each would be read twice. */
  windowBytes: number
  /**
   * How much an opening scans at a time. Less than a reader's windows: its code has just been loaded, and the kernel's loops run
   * faster from the first call after they were compiled well.
   */
  openingScanBytes: number
  /** Windows of a search overlap by this, so that a header on their border is seen whole. No smaller than the longest header. */
  overlapBytes: number
  /** After so many bytes a walk that blocks lets the event loop turn: some ten milliseconds of reading and verifying. */
  turnBytes: number

  // ---- cursors and gets

  /** Cursors that follow are many and read little: each has a window of its own while it is behind. */
  liveWindowBytes: number
  /** What a cursor reads first; each further window is four times as long, up to the usual. Who wants a few entries pays for a few. */
  firstWindowBytes: number
  /** As long as all windows of a log take no more than this together, its cursors read as much as they like, and ahead. */
  fullWindowsBytes: number
  /** What a cursor reads at a time above that, unless an entry or a batch needs more. */
  smallWindowBytes: number
  /** Chunks are as large as what is read at a time, unless the reader asks for less. */
  chunkBytes: number
  /** What a chunk holds where batches leave the choice. */
  wantedChunkBytes: number
  /** How much of the last commits is kept, at most, for cursors that do not wait for them. */
  recentBytes: number
  /** However small they are: a piece takes about a kilobyte beside its bytes. */
  maxRecentPieces: number
  /** Most entries fit, and what a thinned table asks to be read; for what does not, memory is allocated and let go. */
  scratchBytes: number
  /** What is read between two entries that are asked for together, rather than reading each alone. */
  nearBytes: number
  /** What is read together for several of them at most. */
  togetherMaxBytes: number
  /** Memory for gets under way that is kept for the next ones. */
  maxScratches: number
  /** How far apart the entries are that a thinned table knows: what a read costs more is little, and the table a part of itself. */
  thinApartBytes: number
  /** As `thinApartBytes`, of the index that a sealed segment has beside it. */
  indexApartBytes: number
  /** Sealed segments with no more content than this have no index: it would be larger than they are. */
  indexMinBytes: number
  /** How many headers an opening may have to read; where more sealed segments are in no inventory, one is written. */
  inventoryMinSegments: number
  /** How many files nobody reads just now stay open for the next reader: with segments of 64 MiB, those of 8 GiB. */
  maxIdleFiles: number

  // ---- verifying and repairing

  /** Damages told one by one: more than anybody reads, and a bound on memory for a file that was damaged all over. */
  maxDamages: number
  /** How many lost entries in a row are bridged, and how far behind the last known index a damaged end is searched. */
  maxLostEntries: number
  /** How many bytes are checksummed in vain, however little is searched, before only short entries are looked for. */
  identifyBytes: number
  /** What is compared to see whether a writer is at work where a log ends. */
  fingerprintBytes: number

  // ---- streams

  /** Chunks that a stream takes in one go before the event loop gets a turn. */
  chunksPerTurn: number
  /** Values emitted to a subscriber before the event loop gets its turn. */
  emitsPerTurn: number
}

/** When zeros are written ahead of the content, and how many. */
export interface PreallocationPolicy {
  /** Not before small commits have brought this many bytes to the segment. */
  afterBytes: number
  /** As many as small commits have brought, at most this many at a time. */
  maxBytes: number
}

const KIB = 1 << 10
const MIB = 1 << 20
const BLOCK_BYTES = 4096

export const defaultSizes: Readonly<Sizes> = {
  arenaBytes: MIB + 2 * BLOCK_BYTES,
  stageBytes: MIB + 64 * KIB,
  scanSlots: 4096,
  bounceBytes: MIB + 2 * BLOCK_BYTES,
  commitMaxBytes: MIB + 2 * BLOCK_BYTES,
  writeMaxBytes: 4 * MIB,
  preallocation: { afterBytes: 64 * KIB, maxBytes: MIB },
  places: 1 << 30,
  smallCommitBytes: 128 * KIB,
  handOverPages: 132,
  windowBytes: MIB + 4 * BLOCK_BYTES,
  openingScanBytes: 256 * KIB,
  overlapBytes: 4 * KIB,
  turnBytes: 16 * MIB,
  liveWindowBytes: 256 * KIB,
  firstWindowBytes: 32 * KIB,
  fullWindowsBytes: 32 * MIB,
  smallWindowBytes: 64 * KIB,
  chunkBytes: MIB,
  wantedChunkBytes: 128 * KIB,
  recentBytes: 4 * MIB,
  maxRecentPieces: 4096,
  scratchBytes: 8 * KIB,
  nearBytes: 16 * KIB,
  togetherMaxBytes: 256 * KIB,
  maxScratches: 64,
  thinApartBytes: 4 * KIB,
  indexApartBytes: 2 * KIB,
  indexMinBytes: 4 * KIB,
  inventoryMinSegments: 64,
  maxIdleFiles: 128,
  maxDamages: 1000,
  maxLostEntries: 4096,
  identifyBytes: 64 * MIB,
  fingerprintBytes: 64 * KIB,
  chunksPerTurn: 1024,
  emitsPerTurn: 256,
}

/** The sizes in force in this thread. */
export const sizes: Readonly<Sizes> = { ...defaultSizes }

/** For tests: sets sizes until the returned function is called. None may be larger than its default. */
export function resize(to: Partial<Sizes>): () => void {
  const before = { ...sizes }
  Object.assign(sizes, to)
  return () => void Object.assign(sizes, before)
}
