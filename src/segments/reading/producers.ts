import { crc32OfAll } from '../../codec/bytes/crc32.js'
import { decodeProducers } from '../../codec/metadata/producer-snapshot.js'
import type { Format } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import { entryProducer, type ProducerState, type ProducerStates } from '../../core/keys.js'
import type { Entry } from '../../core/types.js'
import type { FileSystem } from '../../file-system/types.js'
import { nextTurn } from '../../util/timers.js'
import type { Segment } from '../model/segment.js'
import { EntryScanner } from './entry-scanner.js'
import { ScanFailure } from './scan.js'
import { runWalkSync, type Walk } from './window.js'

/** Reads a segment's producer snapshot. The result is empty if it has none, and undefined if it is corrupt. */
export function* walkProducerSnapshot({
  header,
  contentStart,
}: Pick<Segment, 'header' | 'contentStart'>): Walk<Map<string, ProducerState> | undefined> {
  if (header.producers === undefined) return new Map()
  const { bytes: length, crc } = header.producers
  const window = yield { offset: contentStart - length, length }
  const bytes = window.bytes.subarray(0, window.length)
  return crc32OfAll(bytes) === crc ? decodeProducers(bytes) : undefined
}

/**
 * The segment that determines the producer state as of `index`. At a segment boundary that is the later segment,
 * because only its snapshot reflects deleteProducer().
 */
export function findProducerSegment(segments: readonly Segment[], index: number): Segment {
  return segments.findLast(({ firstIndex }) => firstIndex <= index + 1) ?? segments[0]!
}

/** More than one, so that concurrent scans for different indexes do not keep restarting each other. */
const MAX_REPLAYS = 16

/** A segment's snapshot with its entries up to `lastIndex` applied. */
interface Replay {
  salt: string
  states: Map<string, ProducerState>
  lastIndex: number
  scanner: EntryScanner
  /** Read from the segment but not applied yet. */
  unapplied: { index: number; state: ProducerState }[]
}

/**
 * Computes the producer state at any retained index from one segment: its snapshot plus its entries. Caches recent
 * results, so that following the end of the log is incremental.
 *
 * Invariant: a segment without a snapshot contains no entry of a producer. Logs without producers are never scanned.
 */
export class ProducerReader {
  readonly #fs: FileSystem
  readonly #format: Format
  /** Least recently used first. */
  readonly #replays = new Set<Replay>()

  constructor(fs: FileSystem, format: Format) {
    this.#fs = fs
    this.#format = format
  }

  /** Resolves with the state as of `index`, yielding to the event loop during the scan. Rejects with WAL_CORRUPT. */
  async read(segments: readonly Segment[], index: number): Promise<ProducerStates> {
    const segment = findProducerSegment(segments, index)
    if (segment.header.producers === undefined) return new Map()
    const lastIndex = Math.min(index, segment.lastIndex)
    const replay = this.#resume(segment, lastIndex)
    try {
      while (replay.scanner.nextIndex <= lastIndex) {
        replay.scanner.readMore(segment)
        await nextTurn()
      }
      // Another caller may have advanced the replay past `index` in the meantime.
      return new Map(this.readSync(segment, index, scanner => scanner.readMore(segment)))
    } catch (error) {
      throw error instanceof ScanFailure ? unreadableProducers(segment, error.message) : error
    }
  }

  /** Blocking form of `read`, for the segment from `findProducerSegment`. Later calls mutate the result. */
  readSync(segment: Segment, index: number, readMore: (scanner: EntryScanner) => void): ProducerStates {
    if (segment.header.producers === undefined) return new Map()
    const lastIndex = Math.min(index, segment.lastIndex)
    const replay = this.#resume(segment, lastIndex)
    while (replay.scanner.nextIndex <= lastIndex) readMore(replay.scanner)
    applyUpTo(replay, lastIndex)
    return replay.states
  }

  /** Starts following a new segment whose snapshot is `states`. */
  begin(segment: Segment, states: ProducerStates): Replay {
    const unapplied: Replay['unapplied'] = []
    const scanner = new EntryScanner(this.#fs, this.#format, segment, entry => {
      const state = entryProducer(entry)
      if (state !== undefined) unapplied.push({ index: entry.index, state })
    })
    const replay = { salt: segment.header.salt, states: new Map(states), lastIndex: 0, scanner, unapplied }
    if (this.#replays.size >= MAX_REPLAYS) this.#replays.delete(this.#replays.values().next().value!)
    this.#replays.add(replay)
    return replay
  }

  /** Applies a commit of the writer, which saves reading it back. */
  committed(active: Segment, entries: readonly Entry<Buffer>[]): void {
    const replay = this.#closest(active, active.lastIndex)
    if (replay?.scanner.nextIndex !== entries[0]!.index) return
    replay.scanner.committed(active, entries)
    applyUpTo(replay, active.lastIndex)
  }

  /** The replay of `segment` that has read the most without applying anything after `lastIndex`. */
  #closest(segment: Segment, lastIndex: number): Replay | undefined {
    let closest: Replay | undefined
    for (const replay of this.#replays) {
      if (replay.salt !== segment.header.salt || replay.lastIndex > lastIndex) continue
      if (replay.scanner.nextIndex > (closest?.scanner.nextIndex ?? 0)) closest = replay
    }
    if (closest !== undefined && this.#replays.delete(closest)) this.#replays.add(closest)
    return closest
  }

  #resume(segment: Segment, lastIndex: number): Replay {
    const cached = this.#closest(segment, lastIndex)
    if (cached !== undefined) return cached
    const file = this.#fs.openSync(segment.path)
    try {
      const states = runWalkSync(file, walkProducerSnapshot(segment))
      if (states === undefined) throw unreadableProducers(segment, 'the producer snapshot is corrupt')
      return this.begin(segment, states)
    } finally {
      file.closeSync()
    }
  }
}

function applyUpTo(replay: Replay, lastIndex: number): void {
  let count = 0
  for (const { index, state } of replay.unapplied) {
    if (index > lastIndex) break
    replay.states.set(state.id, state)
    replay.lastIndex = index
    count++
  }
  replay.unapplied.splice(0, count)
}

function unreadableProducers({ path }: Segment, reason: string): WalError {
  const message = `Cannot read producer sequences from ${path}: ${reason}. Restore the file, or run "walrus repair".`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: path })
}
