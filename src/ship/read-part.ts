import { EntryPositions, type ScanState, startScan, viewMemory, type Window } from '../codec/bytes/memory.js'
import type { Format, ScanStop } from '../codec/record/format.js'
import { sizes } from '../core/tuning.js'
import { readFully } from '../file-system/transfer.js'
import type { FileSystem } from '../file-system/types.js'
import { emptyEnd, type Segment, type SegmentEnd } from '../segments/model/segment.js'
import { ScanFailure } from '../segments/reading/scan.js'
import type { ObjectMemory } from './object-memory.js'

export interface PartRequest {
  segment: Segment
  /** What lies in front: the end of the commit before, or offset 0 of the segment. */
  before: SegmentEnd | undefined
  /** Where what may be read ends. */
  end: number
  /** As many whole commits as fit; one at least. */
  maxBytes: number
  memory: ObjectMemory
}

/** Whole commits of a segment, checked. */
export interface Part {
  bytes: Buffer
  from: number
  firstIndex: number
  /** Behind its last commit, and what is known of the segment up to there. */
  end: SegmentEnd
  maxTimestamp: number
}

/**
 * Reads commits of a segment as they lie on the disk, with its header in front of the first, and checks every byte of them: what is rotten
 * here must not become the copy. A window at a time, because a long one takes several times as long to check, and because whoever writes
 * the log meanwhile has a turn between two of them. Throws ScanFailure where the commits are not whole, and the errors of the file system.
 */
export async function readPart(fs: FileSystem, format: Format, request: PartRequest): Promise<Part> {
  const { segment, before, end } = request
  const start = before ?? emptyEnd(segment.header, segment.contentStart)
  const from = before?.offset ?? 0
  const state = stateAt(format, request, start)
  const stamps = new Stamps(format)
  const file = await fs.open(segment.path, 'read')
  try {
    // The segment's header goes in one piece, also where there is less room.
    let room = Math.min(Math.max(request.maxBytes, start.offset - from), end - from)
    let bytes = roomFor(request, room)
    let read = 0
    for (let wanted = sizes.windowBytes; ; ) {
      const { offset } = state
      const length = Math.min(offset - from + wanted, room)
      read += await readFully(file, bytes.subarray(read), Math.max(length - read, 0), from + read)
      if (read < length) throw starved(segment, offset)
      const stop = stamps.scan(windowOf(bytes, { from, at: offset - from, length }), state)
      const isFull = length === room && state.wholeEnd > start.offset
      if (stop.kind === 'end' || (stop.kind === 'more' && isFull)) break
      if (stop.kind !== 'more') throw new ScanFailure(segment, stop)
      if (length === end - from) throw starved(segment, state.offset)
      // Only what is longer than a window, and no commit that is merely cut by the end of one, needs a longer one.
      wanted = state.offset > offset ? sizes.windowBytes : Math.max(sizes.windowBytes, stop.need)
      if (length < room) continue
      // The first commit is longer than a part may be.
      room = Math.min(Math.max(state.offset - from + wanted, room * 2), end - from)
      const larger = roomFor(request, room)
      larger.set(bytes.subarray(0, read))
      bytes = larger
    }
    return partOf(bytes, { from, start, state, stamps: stamps.whole })
  } finally {
    await file.close()
  }
}

/** Whole words: the codec reads by them. */
function roomFor({ memory }: PartRequest, bytes: number): Buffer {
  return memory.take(Math.ceil(bytes / 8) * 8)
}

function stateAt(format: Format, { segment: { header }, end }: PartRequest, start: SegmentEnd): ScanState {
  return startScan({
    binding: format.bind(header),
    maxEntryBytes: header.maxEntryBytes,
    offset: start.offset,
    limit: end,
    index: start.lastIndex + 1,
    previousCrc: start.commitCrc,
  })
}

/** The bytes from `at` up to `length` where they are; views of words begin at whole ones. */
function windowOf(bytes: Buffer, { from, at, length }: { from: number; at: number; length: number }): Window {
  const first = at & ~7
  const memory = viewMemory(bytes.subarray(first, Math.ceil(length / 8) * 8))
  return { ...memory, start: from + first, length: length - first }
}

interface Walked {
  from: number
  start: SegmentEnd
  state: ScanState
  stamps: Stamp
}

function partOf(bytes: Buffer, { from, start, state, stamps }: Walked): Part {
  return {
    bytes: bytes.subarray(0, state.wholeEnd - from),
    from,
    firstIndex: start.lastIndex + 1,
    maxTimestamp: stamps.max,
    end: {
      offset: state.wholeEnd,
      lastIndex: state.wholeIndex - 1,
      commitCrc: state.previousCrc!,
      commitOffset: state.lastCommitOffset || start.commitOffset,
      minTimestamp: Math.min(start.minTimestamp, stamps.min),
      maxTimestamp: Math.max(start.maxTimestamp, stamps.max),
      lastTerm: stamps.lastTerm ?? start.lastTerm,
      epochOffset: state.epochOffset || start.epochOffset,
    },
  }
}

/** Range of times, and the last term. */
interface Stamp {
  min: number
  max: number
  /** Undefined where there are no entries. */
  lastTerm: number | undefined
}

/** Scans windows one after the other, and notes the stamps of what is in whole commits: one may reach over several windows. */
class Stamps {
  readonly #format: Format
  readonly #found = new EntryPositions()
  /** Of the commit that is not whole yet. */
  #open = noStamp()
  whole = noStamp()

  constructor(format: Format) {
    this.#format = format
  }

  scan(window: Window, state: ScanState): ScanStop {
    let { index } = state
    this.#found.clear()
    const stop = this.#format.scan(window, state, this.#found)
    if (state.wholeIndex > index) {
      add(this.whole, this.#open)
      this.#open = noStamp()
    }
    const { whole } = this
    const open = this.#open
    this.#format.eachStamp(window, this.#found, (timestamp, term) => {
      const into = index++ < state.wholeIndex ? whole : open
      if (timestamp < into.min) into.min = timestamp
      if (timestamp > into.max) into.max = timestamp
      into.lastTerm = term
    })
    return stop
  }
}

function noStamp(): Stamp {
  return { min: Infinity, max: -Infinity, lastTerm: undefined }
}

function add(to: Stamp, { min, max, lastTerm }: Stamp): void {
  to.min = Math.min(to.min, min)
  to.max = Math.max(to.max, max)
  to.lastTerm = lastTerm ?? to.lastTerm
}

function starved(segment: Segment, offset: number): ScanFailure {
  return new ScanFailure(segment, { kind: 'bad', offset, reason: 'the file ends inside a commit', blank: false })
}
