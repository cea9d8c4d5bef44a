/*
 * Skips valid data in WebAssembly, on a copy of the window. It reports no problem: whatever it stops at is
 * left to `BinaryFormat.scan()`, which alone handles records and corruption.
 */
import { sizes } from '../../common/tuning.js'
import {
  type EntryPositions,
  FIRST_OF_COMMIT,
  type ScanDetails,
  type ScanState,
  trackTimestamp,
  type Window,
} from '../bytes/memory.js'
import { readU64 } from '../bytes/u64.js'
import { wasmCodec } from '../bytes/wasm.js'
import { COMMIT_HEADER_BYTES } from './commit.js'

/** Copies the range to the WebAssembly staging buffer. Returns false if the scan must run in JavaScript. */
export function stage(window: Window, from: number, available: number): boolean {
  if (wasmCodec === undefined || window.length > sizes.stageBytes) return false
  const { start, bytes } = window
  if (bytes === wasmCodec.stage.bytes) return true
  wasmCodec.stage.bytes.set(bytes.subarray(from - start, Math.max(from, available) - start), from - start)
  return true
}

/** A staged window whose checksums are computed from its copy. */
export function viaStage({ bytes, words, doubles, start, length }: Window): Window {
  return { bytes, words, doubles, address: wasmCodec!.stage.address, start, length }
}

/** Advances past the valid, whole commits at `state.offset`, which must be a commit boundary in a staged window. */
export function skipValidCommits(window: Window, state: ScanState, found: EntryPositions, logSeed: number): void {
  const available = Math.min(window.start + window.length, state.limit)
  const { details } = state
  if (details === undefined) {
    skipCommitsUpTo(available, window, state, found, logSeed)
    return
  }

  // Details are collected after each commit, so these go one at a time.
  while (state.offset + COMMIT_HEADER_BYTES <= available) {
    const { offset, index } = state
    const count = skipCommitsUpTo(Math.min(commitEndAt(window, offset), available), window, state, found, logSeed)
    if (count === 0) return
    details.commits.push({ offset, firstIndex: index })
    trackTimestamps(details, count)
    details.onCommitEnd?.(state)
  }
}

/** Advances past the valid entries of the current commit. A window can be smaller than a commit, and than a batch. */
export function skipValidEntries(window: Window, state: ScanState, found: EntryPositions, logSeed: number): void {
  const { stage, slots, lastEntry, lastBatch } = wasmCodec!
  const { start } = window
  const count = wasmCodec!.scanEntries(
    stage.address + state.offset - start,
    stage.address + Math.min(start + window.length, state.limit, state.commitEnd) - start,
    stage.address,
    logSeed,
    state.index,
    state.remaining,
    state.maxEntryBytes,
    state.bodyCrc,
    slots.byteOffset,
  )
  if (count === 0) return
  if (state.offset === state.commitOffset + COMMIT_HEADER_BYTES) slots[0]! |= FIRST_OF_COMMIT
  found.pushAll(slots.subarray(0, count))
  if (state.details !== undefined) trackTimestamps(state.details, count)

  const inWholeBatches = lastBatch[0]!
  if (inWholeBatches > 0) {
    const { batch } = state
    batch.offset = start + lastBatch[1]!
    batch.bodyCrc = lastBatch[2]!
    batch.index = state.index + inWholeBatches
    batch.remaining = state.remaining - inWholeBatches
    batch.found = found.count - count + inWholeBatches
  }

  state.offset = start + lastEntry[0]!
  state.bodyCrc = lastEntry[1]!
  state.index += count
  state.remaining -= count
}

/** Extends the timestamp range by the entries that were skipped last. */
function trackTimestamps(details: ScanDetails, count: number): void {
  const { stage, slots, times } = wasmCodec!
  wasmCodec!.timeRange(stage.address, count, slots.byteOffset)
  trackTimestamp(details, times[0]!)
  trackTimestamp(details, times[1]!)
}

/** Returns the number of entries in the commits that it has passed. */
function skipCommitsUpTo(
  end: number,
  window: Window,
  state: ScanState,
  found: EntryPositions,
  logSeed: number,
): number {
  const { stage, slots, lastCommit, provenEnd } = wasmCodec!
  const { words, start } = window
  const position = state.offset - start
  const count = wasmCodec!.scanCommits(
    stage.address + position,
    stage.address + end - start,
    stage.address,
    start,
    state.binding,
    // A scan that starts in the middle of a segment accepts the first commit's link.
    state.previousCrc ?? words[(position >> 2) + 10]!,
    logSeed,
    state.index,
    state.maxEntryBytes,
    slots.byteOffset,
  )
  if (count === 0) return 0
  found.pushAll(slots.subarray(0, count))

  // The state must be what the JavaScript scan leaves after the last of these commits.
  const { batch } = state
  const word = lastCommit[0]! >> 2
  state.commitOffset = state.lastCommitOffset = start + lastCommit[0]!
  state.commitEnd = commitEndAt(window, state.commitOffset)
  state.offset = state.verifiedEnd = batch.offset = state.commitEnd
  state.index = state.verifiedIndex = batch.index = state.index + count
  state.commitCrc = state.previousCrc = words[word + 1]! >>> 0
  state.bodyCrc = state.expectedBodyCrc = batch.bodyCrc = words[word + 2]! >>> 0
  state.commitProvenEnd = readU64(words, word + 8)
  state.provenEnd = Math.max(state.provenEnd, provenEnd[0]!)
  batch.found = found.count
  return count
}

/** Does not validate the header. */
function commitEndAt({ words, start }: Window, offset: number): number {
  return offset + COMMIT_HEADER_BYTES + readU64(words, ((offset - start) >> 2) + 4)
}
