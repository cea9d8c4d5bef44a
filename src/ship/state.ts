import type { Epoch, FormatName } from '../codec/record/format.js'
import type { SegmentEnd } from '../segments/model/segment.js'

/** Bytes of a segment that lie in the payload of one object: whole commits, and with offset 0 the segment's header. */
export interface PartRecord {
  /** The object's number. */
  object: number
  /** Where they begin in its payload. */
  at: number
  /** Offsets in the segment's file. */
  from: number
  to: number
  firstIndex: number
  lastIndex: number
  /** Latest timestamp of its entries; null for none. */
  maxTimestamp: number | null
  /** CRC of its last commit, or where it holds none that of the one before. */
  commitCrc: number
  /** How often its entries were shipped before, as parts of smaller objects. */
  level: number
}

/** How an object was stored; unknown in the state that the object itself carries. */
export interface ObjectRecord {
  bytes: number
  /** SHA-256 over what lies behind its header, 64 hex digits. */
  digest: string
}

/** A segment as far as it is in the archive. */
export interface SegmentRecord {
  id: number
  /** 32 hex digits: tells it from another segment of the same id, of a history that parted. */
  salt: string
  firstIndex: number
  /** By the writer's clock. */
  createdAt: number
  /**
   * The segment that it follows, and how far that one is part of the log; null: it begins. The salt is not known where the log had removed
   * that segment already, nor in archives of version 0.1.
   */
  predecessor: { id: number; salt?: string; endOffset: number; lastIndex: number; commitCrc: number } | null
  /** Entries that a repair declared lost in front of it. */
  gap: { firstIndex: number; lastIndex: number } | null
  end: SegmentEnd
  /** Nothing more will be written to it. */
  sealed: boolean
  /** Oldest first, without a gap, from offset 0 up to `end.offset`. */
  parts: PartRecord[]
}

/** What there is in an archive, as of one object of it. */
export interface ArchiveState {
  log: {
    format: FormatName
    encoding: string
    firstIndex: number
    lastIndex: number
    /** The newest segment that is part of the log. */
    newest: { id: number; salt: string } | null
    /** Oldest first: the last one hundred. */
    epochs: Epoch[]
    /** Latest time at which it was seen like this. */
    at: number
  }
  /** By name: index, epoch counter, epoch id. */
  consumers: Record<string, [number, number, string]>
  /** Since when the log had which first index, oldest first: `[milliseconds, index]`. */
  firstIndexes: [number, number][]
  /** Oldest first: all that were ever shipped and not thrown away. */
  segments: SegmentRecord[]
  objects: Map<number, ObjectRecord>
  /** Objects that nothing refers to any more and that are still there. */
  garbage: number[]
}

/** What an object carries of it: what may change, and the number of the object whose state has the rest. */
interface StoredState extends Omit<ArchiveState, 'segments' | 'objects'> {
  version: 1
  /** The object that has all that were settled by then; its own number where it is this one. */
  base: number
  /** Settled since. */
  settled: SegmentRecord[]
  /** Not settled. */
  open: SegmentRecord[]
  objects: [number, number, string][]
}

/** How the segments are told: those whose records will not change again, and the others. */
export interface StateSplit {
  /** The object that has the first `baseCount` of the settled ones; 0: none was stored yet. */
  base: number
  baseCount: number
  settled: SegmentRecord[]
  open: SegmentRecord[]
}

/** As the object of that number carries it. */
export function encodeState(state: ArchiveState, split: StateSplit, sequence: number): Buffer {
  const settled = split.base === sequence ? split.settled : split.settled.slice(split.baseCount)
  const told = [...settled, ...split.open]
  const referred = new Set(told.flatMap(({ parts }) => parts.map(({ object }) => object)))
  const stored: StoredState = {
    version: 1,
    base: split.base,
    settled,
    open: split.open,
    log: state.log,
    consumers: state.consumers,
    firstIndexes: state.firstIndexes,
    garbage: state.garbage,
    objects: [...state.objects]
      .filter(([known]) => referred.has(known) || known === split.base)
      .map(([known, { bytes, digest }]) => [known, bytes, digest]),
  }
  return Buffer.from(JSON.stringify(stored, (_, value) => (typeof value === 'number' ? finite(value) : value)))
}

/** JSON knows no infinite numbers. */
function finite(value: number): number | string {
  return Number.isFinite(value) ? value : String(value)
}

export interface DecodedState {
  /** Without what only the base knows. */
  state: ArchiveState
  split: StateSplit
}

/** Throws what JSON.parse throws, or a RangeError, for what is no state. */
export function decodeState(bytes: Uint8Array): DecodedState {
  const revive = (_: string, value: unknown) => (value === 'Infinity' || value === '-Infinity' ? Number(value) : value)
  const stored = JSON.parse(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('utf8'), revive)
  const { version, base, settled, open, objects, log, consumers, firstIndexes, garbage } = stored as StoredState
  if (version !== 1) throw new RangeError(`a state of version ${version}`)
  const known = new Map(objects.map(([sequence, bytes, digest]) => [sequence, { bytes, digest }]))
  return {
    state: { log, consumers, firstIndexes, segments: [...settled, ...open], objects: known, garbage },
    split: { base, baseCount: settled.length, settled, open },
  }
}

/** The state with what its base knows besides. */
export function joinBase({ state, split }: DecodedState, base: DecodedState): DecodedState {
  const settled = [...base.split.settled, ...split.settled]
  const objects = new Map([...base.state.objects, ...state.objects])
  return {
    state: { ...state, segments: [...settled, ...split.open], objects },
    split: { ...split, settled, baseCount: base.split.settled.length },
  }
}

/** What states say together that know only part of the whole, oldest first: of each segment what the last one says. Never empty. */
export function mergeStates(states: readonly DecodedState[]): DecodedState {
  const records = new Map<string, { record: SegmentRecord; isSettled: boolean }>()
  const objects = new Map<number, ObjectRecord>()
  for (const { state, split } of states) {
    for (const [sequence, record] of state.objects) objects.set(sequence, record)
    for (const record of split.settled) records.set(`${record.id}-${record.salt}`, { record, isSettled: true })
    for (const record of split.open) records.set(`${record.id}-${record.salt}`, { record, isSettled: false })
  }
  const all = [...records.values()].sort((a, b) => a.record.id - b.record.id)
  const settled = all.filter(({ isSettled }) => isSettled).map(({ record }) => record)
  const open = all.filter(({ isSettled }) => !isSettled).map(({ record }) => record)
  // Without a base: the next object becomes one.
  return {
    state: { ...states.at(-1)!.state, segments: [...settled, ...open], objects },
    split: { base: 0, baseCount: 0, settled, open },
  }
}

/** Numbers of the objects that a restore, to whatever moment, may need. */
export function referredObjects(state: ArchiveState, base: number): Set<number> {
  const referred = new Set(base === 0 ? [] : [base])
  for (const { parts } of state.segments) for (const { object } of parts) referred.add(object)
  return referred
}

/** The last entry that is lost with a part: without its header nothing of a segment can be read. */
export function lastIndexLost({ from, lastIndex }: PartRecord, parts: readonly PartRecord[]): number {
  return from === 0 ? Math.max(...parts.map(part => part.lastIndex)) : lastIndex
}

/** Which segment a record is of. */
export function isSame(a: { id: number; salt: string } | null, b: { id: number; salt: string }): boolean {
  return a !== null && a.id === b.id && a.salt === b.salt
}

/**
 * The segments that were the log as of one of them, oldest first: from that one by its predecessors down to what the log began with,
 * or to `firstIndex`. A predecessor that is not in the archive ends it.
 */
export function chainOf(state: ArchiveState, newest: SegmentRecord | undefined, firstIndex: number): SegmentRecord[] {
  const chain: SegmentRecord[] = []
  for (let record = newest; record !== undefined; record = predecessorIn(state, record)) {
    chain.unshift(record)
    if (Math.min(record.firstIndex, record.gap?.firstIndex ?? record.firstIndex) <= firstIndex) break
  }
  return chain
}

/** Among segments of one id, of histories that parted, the one that the successor names, or whose content goes as far as it says. */
function predecessorIn({ segments }: ArchiveState, { predecessor }: SegmentRecord): SegmentRecord | undefined {
  if (predecessor === null) return undefined
  const { endOffset, commitCrc } = predecessor
  const candidates = segments.filter(record => isNamed(record, predecessor) && record.end.offset >= endOffset)
  const exact = candidates.find(({ parts, end }) => crcAt(parts, end, endOffset) === commitCrc)
  return exact ?? candidates.at(-1)
}

/** Whether a successor may mean this segment. */
export function isNamed({ id, salt }: SegmentRecord, named: NonNullable<SegmentRecord['predecessor']>): boolean {
  return id === named.id && salt === (named.salt ?? salt)
}

function crcAt(parts: readonly PartRecord[], end: SegmentEnd, offset: number): number | undefined {
  return end.offset === offset ? end.commitCrc : parts.find(({ to }) => to === offset)?.commitCrc
}
