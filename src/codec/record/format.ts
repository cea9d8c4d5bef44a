import type { Entry } from '../../core/types.js'
import type { EntryPositions, Memory, ScanState, Window } from '../bytes/memory.js'

/**
 * What a layout of segment files must be able to do. `binary.ts` draws the bytes of the one, `ndjson.ts` of the other; nothing
 * outside this folder knows a byte position inside a commit.
 */
export interface Format {
  readonly name: FormatName
  /** Bytes a reader must have to decode any header. */
  readonly headerBytes: number
  /** Commits lie at multiples of this. */
  readonly alignment: number
  /** Bytes a commit needs before its first entry. */
  readonly commitPrefixBytes: number
  /** Bytes of an epoch record; where they differ, most of them. */
  readonly epochRecordBytes: number
  /** Most bytes `sealCommit` adds behind the last entry. */
  readonly commitSuffixBytes: number
  /** The header's bytes; the first commit starts right behind them. */
  encodeHeader(header: SegmentHeader): Buffer
  decodeHeader(bytes: Buffer): HeaderOutcome
  /** The data of an entry are a view of the window that it is read from, and never memory of their own. */
  readonly viewsWindow: boolean
  /** What ties a segment's commits to it: goes into `CommitSeal.binding` and `ScanState.binding`. */
  bind(header: SegmentHeader): number
  /** Most bytes an entry with this payload can take. */
  entryBytes(payload: Uint8Array, inTransaction: boolean): number
  /**
   * Writes one entry into `memory` at `position` and returns the position behind it. `payload` is what is stored of it: of one with
   * headers more than its data.
   */
  writeEntry(memory: Memory, position: number, fields: EntryFields, payload: Uint8Array): number
  /** As `writeEntry`, for one of many in a row: whole only once `sealEntries` was called. */
  placeEntry(memory: Memory, position: number, fields: EntryFields, payload: Uint8Array): number
  /** Completes the entries in `memory` at [from, end), the first of which has `firstIndex`: in one go that costs each of them less. */
  sealEntries(memory: Memory, from: number, end: number, firstIndex: number): void
  /** Completes the commit whose bytes lie in `memory` at [start, end): its place is known only now. */
  sealCommit(memory: Memory, start: number, end: number, seal: CommitSeal): SealedCommit
  /** Walks commits and entries from `state`, checking everything, until the window ends or something is bad. */
  scan(window: Window, state: ScanState, found: EntryPositions): ScanStop
  /**
   * The record that begins an epoch inside of a segment. It is framed as a commit without entries, so that it is verified and linked as
   * one; the first entry behind it is the epoch's first.
   */
  encodeEpoch(record: EpochRecord, seal: EpochSeal): { bytes: Buffer; crc: number }
  /** The record at `position` of the window, verified; undefined when none stands there. */
  readEpoch(window: Window, position: number, binding: number): EpochRecord | undefined
  /** Where the next entry begins, if only frames stand between it and `position`. */
  skipFrames(window: Window, position: number, binding: number): number
  /** Index of the entry that begins a commit at `position`; undefined when none does. For a commit that is known to be there. */
  firstIndexAt(window: Window, position: number, binding: number): number | undefined
  /**
   * Checks one entry after the other as `readEntry` does and adds them to `found`, from the one that is known to begin at `run.position`
   * on, and moves `run` behind them. It ends with `run.lastIndex`, before the commit behind theirs, where the window holds no more whole
   * one ('more': all of the next takes `run.need` bytes), or at one that is not whole ('bad'): what that is only `scan` says.
   */
  readRun(window: Window, run: EntryRun, found: EntryPositions): 'done' | 'commit' | 'more' | 'bad'
  /** The commit frame that belongs exactly at `position` of the window, if one is readable: for searching behind damage. */
  probeCommit(window: Window, position: number, binding: number): CommitProbe | undefined
  /** Checks one entry alone, as `get` reads it; undefined when it is not whole or not that entry. */
  readEntry(window: Window, position: number, index: number): Entry<Buffer> | undefined
  /**
   * Bytes of the entry whose beginning may stand at `position` (more than the window has: look again with so many); undefined when
   * nothing there looks like one. For searching entries in damaged content: whether it is one only `readEntry` knows.
   */
  entrySpan(window: Window, position: number): number | undefined
  /** Which index from `least` on the entry has whose `span` bytes stand at `position`, if it is one. */
  claimedIndex(window: Window, position: number, span: number, least: number): number | undefined
  /** Calls back with timestamp and term of every entry found. */
  eachStamp(window: Window, found: EntryPositions, visit: (timestamp: number, term: number) => void): void
  /**
   * Takes the frame off a whole commit whose bytes are memory[0, end), as far as it is in the way of `sealCommit`; returns where its
   * entries end then. The first of them lies at `commitPrefixBytes`.
   */
  unsealCommit(memory: Memory, end: number): number
  /** Builds the entries [from, to) of a scanned window, the first of which has `firstIndex`; their data are views of it. */
  materialize(window: Window, found: EntryPositions, range: EntrySlice): Entry<Buffer>[]
}

/** Entries that are read one by one, without the frames of their commits. */
export interface EntryRun {
  /** Position in the window of the next one. */
  position: number
  index: number
  /** No entry behind this one is wanted. */
  lastIndex: number
  binding: number
  maxEntryBytes: number
  /** Bytes that the next one takes, where the window does not hold all of it. */
  need: number
}

export type FormatName = 'binary' | 'ndjson'

export interface EntrySlice {
  from: number
  to: number
  /** Index of the entry in slot `from`. */
  firstIndex: number
}

/** The fields of the entry being written: one object per writer, reused, so that an append allocates nothing here. */
export interface EntryFields {
  index: number
  term: number
  timestamp: number
  flags: number
  /** 16 hex digits, or undefined outside transactions. */
  transactionId: string | undefined
}

/** Entry flags. The low half must be understood by a reader, the high half may be ignored by it. */
export const FLAG_ENDS_BATCH = 1
export const FLAG_IN_TRANSACTION = 2
/** The payload begins with headers: stored-payload.ts draws it. */
export const FLAG_HAS_HEADERS = 4
export const UNKNOWN_INCOMPATIBLE_FLAGS = 0xffff & ~(FLAG_ENDS_BATCH | FLAG_IN_TRANSACTION | FLAG_HAS_HEADERS)

/** What a commit's frame says that is known only when its place is. */
export interface CommitSeal {
  binding: number
  /** Byte offset of the commit in its segment. */
  offset: number
  firstIndex: number
  count: number
  /** Bytes of the segment below this offset had been synced when this commit was written. */
  provenEnd: number
  /** CRC of the commit before, or of the predecessor's last. */
  previousCrc: number
  /** Positions of its entries in the memory, where they are known: then nobody has to look for them. */
  positions?: EntryPositions
}

export interface SealedCommit {
  /** Position in the memory behind the commit. */
  end: number
  /** Identifies the commit; the next one repeats it. */
  crc: number
}

export interface CommitProbe {
  /** Byte offset of the commit in its segment. */
  offset: number
  firstIndex: number
  count: number
  provenEnd: number
}

export type ScanStop =
  /** The window ends here; the walk must see `need` bytes from `state.offset` on to go on. */
  | { kind: 'more'; need: number }
  /** Everything up to `state.limit` was walked. */
  | { kind: 'end' }
  /** Nothing valid begins at `offset`. `blank`: only because zeros stand there. */
  | { kind: 'bad'; offset: number; reason: string; blank: boolean }
  /** An intact entry with a flag that a later version must have set. */
  | { kind: 'unsupported'; offset: number; flags: number }

/** The only segment format version that this library reads and writes. */
export const LATEST_VERSION = 2

/** What an epoch record says. */
export interface EpochRecord {
  epoch: Epoch
  /** Offset of the record before it in the same segment; 0 for none. Following them back finds every epoch that begins in it. */
  previous: number
}

/** What frames an epoch record for its place; its first index is the epoch's. */
export type EpochSeal = Pick<CommitSeal, 'binding' | 'offset' | 'provenEnd' | 'previousCrc'>

export interface Epoch {
  counter: number
  /** 16 hex digits, random: two histories with the same counter are told apart by it. */
  id: string
  /** First index written in this epoch. */
  startIndex: number
}

export interface Predecessor {
  id: number
  /** Bytes from here on in the predecessor's file are not part of the log. */
  endOffset: number
  lastIndex: number
  /** CRC of its last commit (of its own predecessor's, when it holds none). */
  commitCrc: number
  /** Infinity and -Infinity when it holds no entry. */
  minTimestamp: number
  maxTimestamp: number
  /** Milliseconds since the Unix epoch, by the writer's clock. */
  sealedAt: number
  /** Term of its last entry (or of the last one before). */
  lastTerm: number
  /** Offset of the last epoch record below its end; 0 for none. */
  epochOffset: number
}

/** What the first bytes of a segment file say. */
export interface SegmentHeader {
  version: number
  /** 32 hex digits. */
  logId: string
  id: number
  firstIndex: number
  epoch: Epoch
  /** The epoch of the entry in front of the segment's first index; undefined where there never was one. */
  epochBefore: Epoch | undefined
  format: FormatName
  encoding: string
  maxEntryBytes: number
  maxBatchBytes: number
  /** 32 hex digits, random per file: stale bytes of another file never decode in this one. */
  salt: string
  createdAt: number
  /** Content the file was published with, durable before its name was: its end (0: none) and last index. */
  publishedEnd: number
  publishedLastIndex: number
  /** No predecessor: the chain starts here. */
  begins: boolean
  /** Indexes declared lost before this segment (salvaged logs). */
  gap: { firstIndex: number; lastIndex: number } | undefined
  predecessor: Predecessor | undefined
}

export type HeaderOutcome =
  | { kind: 'ok'; header: SegmentHeader; contentStart: number }
  | { kind: 'corrupt' }
  | { kind: 'unsupported'; version: number }
