import { ENDS_BATCH, EntryPositions, type ProducerRecord, type Window } from '../codec/bytes/memory.js'
import type { Format } from '../codec/record/format.js'
import type { CompleteEntry, IndexBounds } from '../common/keys.js'
import { sizes } from '../common/tuning.js'
import type { ScannedEntries } from '../segments/reading/entry-scanner.js'
import { startScanIn } from '../segments/reading/scan.js'
import type { Walk } from '../segments/reading/window.js'
import type { Source } from './repair-plan.js'
import type { CommitContent } from './write-commit.js'

/** Limits how often each byte is checksummed, on average, while searching for large entries. */
const SEARCHES_PER_BYTE = 16

/** Receives recovered entries and producer records in file order. Buffers are valid only until the next read. */
export type EmitEntries = (content: CommitContent | ProducerRecord) => void

/** Reads a run of intact commits and emits the entries within `wanted` and the producer records next to them. */
export function* walkCommits(format: Format, source: Source, wanted: IndexBounds, emit: EmitEntries): Walk<void> {
  const { header, end } = source
  const found = new EntryPositions()
  let { offset, firstIndex: index } = source
  let length = sizes.windowBytes
  while (offset < end) {
    const window = yield { offset, length: Math.min(length, end - offset) }
    const state = startScanIn(format, header!, { offset, limit: end, index })
    const records: ProducerRecord[] = []
    state.producerRecords = records
    found.clear()
    const stop = format.scan(window, state, found)
    if (state.verifiedEnd === offset) {
      if (stop.kind !== 'more')
        throw new Error(`${source.path} changed during the repair: the commit at offset ${offset} is no longer intact.`)
      length = Math.max(2 * length, stop.need, state.commitEnd - offset)
      continue
    }
    const scanned = { window, found, firstIndex: index, lastIndex: state.verifiedIndex - 1 }
    let { firstIndex } = wanted
    for (const record of records) {
      if (record.index < firstIndex - 1 || record.index > wanted.lastIndex) continue
      emitSlots(format, scanned, { firstIndex, lastIndex: record.index }, emit)
      emit(record)
      firstIndex = record.index + 1
    }
    emitSlots(format, scanned, { ...wanted, firstIndex }, emit)
    offset = state.verifiedEnd
    index = state.verifiedIndex
    length = sizes.windowBytes
  }
}

function emitSlots(
  format: Format,
  { window, found, firstIndex, lastIndex }: ScannedEntries & { lastIndex: number },
  wanted: IndexBounds,
  emit: EmitEntries,
): void {
  const from = Math.max(wanted.firstIndex - firstIndex, 0)
  const to = Math.min(wanted.lastIndex, lastIndex) + 1 - firstIndex
  if (from >= to) return
  const entries = format.materialize(window, found, { from, to, firstIndex: firstIndex + from })
  emit({ entries, endsBatch: slot => (found.slots[from + slot]! & ENDS_BATCH) !== 0 || slot === to - from - 1 })
}

/**
 * Searches a corrupt range for entries whose own checksum is valid. The checksum covers the log ID and the index, so
 * stale entries from another log or index do not match.
 */
export function* walkEntries(format: Format, source: Source, wanted: IndexBounds, emit: EmitEntries): Walk<void> {
  const { end, maxEntryBytes } = source
  const { lastIndex } = wanted
  let { offset } = source
  let next = wanted.firstIndex
  let length = sizes.windowBytes
  // Without a budget, data that resembles a large entry header at every offset would take quadratic time.
  let budget = sizes.identifyBytes + SEARCHES_PER_BYTE * (end - offset)
  while (offset < end && next <= lastIndex) {
    const window = yield { offset, length: Math.min(length, end - offset) }
    const isLast = window.length < length || offset + window.length >= end
    const stopAt = isLast ? window.length : window.length - sizes.overlapBytes
    length = sizes.windowBytes
    let position = 0
    while (position < stopAt && next <= lastIndex) {
      const span = format.entrySpan(window, position)
      if (span === undefined || (budget <= 0 && span > sizes.overlapBytes)) {
        position += format.alignment
        continue
      }
      const exceedsWindow = position + span > window.length
      if (exceedsWindow && !isLast && span <= maxEntryBytes + sizes.overlapBytes) {
        // Read twice the span so that a series of equally large candidates does not cause one read each.
        length = Math.max(sizes.windowBytes, 2 * span)
        break
      }
      const entry = exceedsWindow ? undefined : identify(format, window, position, { span, next, lastIndex })
      if (entry === undefined) {
        position += format.alignment
        budget -= exceedsWindow ? 0 : span
        continue
      }
      emit({ entries: [entry], endsBatch: () => true })
      next = entry.index + 1
      position += span
    }
    if (isLast && position >= window.length) return
    offset += position
  }
}

/** Returns the entry at `position` if it is intact and its index is in the missing range. */
function identify(
  format: Format,
  window: Window,
  position: number,
  { span, next, lastIndex }: { span: number; next: number; lastIndex: number },
): CompleteEntry<Buffer> | undefined {
  const index = format.claimedIndex(window, position, span, next)
  // Random bytes also yield some index. Limiting the distance keeps false positives unlikely.
  const isNear = index !== undefined && index >= next && index <= lastIndex && index < next + sizes.maxLostEntries
  return isNear ? format.readEntry(window, position, index) : undefined
}
