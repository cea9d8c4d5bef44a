/* Cuts the new lines of a file into batches that fit in the log. Each batch ends at the end of a line. */
import type { Log, SizeLimits } from '../../core/backend.js'
import { refusePromise } from '../../core/callbacks.js'
import { metadataBytes } from '../../core/entry.js'
import type { Clock } from '../../util/clock.js'
import { nextTurn, TIME_SLICE_MS } from '../../util/timers.js'
import { type Block, readBlocks } from './blocks.js'
import type { Content } from './content.js'
import type { Progress } from './fingerprint.js'
import { type EncodedEntry, LineConverter, locatedError, type Section } from './lines.js'
import type { FollowFilesOptions } from './types.js'

/** Stands for the framing of an entry. */
const ENTRY_OVERHEAD_BYTES = 64

export interface Batch extends Progress {
  /** Valid until the next batch is requested. */
  readonly entries: readonly EncodedEntry[]
  /** An estimate of their size. */
  readonly bytes: number
  readonly invalidLines: number
  /** Where a run of zeros begins within these lines. */
  readonly zerosAt: number | undefined
}

export interface Reading extends Pick<FollowFilesOptions, 'parse' | 'onInvalid'> {
  readonly log: Log<unknown, unknown>
  readonly clock: Clock
  readonly path: string
  /** Whether a last line without a newline counts. */
  readonly keepsRest: boolean
}

/** Yields the lines after `from`. Without `onInvalid`, it yields those before an invalid line, and then throws. */
export async function* readBatches(content: Content, from: Progress, reading: Reading): AsyncGenerator<Batch> {
  const { log, clock, path, onInvalid } = reading
  const converter = new LineConverter(log, reading.parse, path, from.offset === 0)
  const batch = new OpenBatch(from.offset)
  const maxBytes = batchLimit(log.sizeLimits)

  for await (const block of readBlocks(content, from)) {
    batch.zerosAt ??= block.zerosAt
    const isLast = block.start + block.bytes.length === content.size
    const takesRest = isLast && reading.keepsRest && block.bytes.at(-1) !== 0x0a
    const section = splitLines(converter, block, takesRest, batch.start)
    const { offsetOf } = section
    let sliceEnd = clock.monotonic() + TIME_SLICE_MS

    for (const { number, value } of section.lines) {
      // A slow callback must neither block the event loop for a whole block, nor delay an abort.
      if ((typeof value === 'string' || 'error' in value) && clock.monotonic() > sliceEnd) {
        yield* batch.close(section, offsetOf(number))
        await nextTurn()
        sliceEnd = clock.monotonic() + TIME_SLICE_MS
      }

      const result = typeof value === 'string' ? converter.parse(value) : value
      if (result === undefined) continue
      if ('error' in result) {
        const offset = offsetOf(number)
        const error = locatedError(result, path, offset)
        if (onInvalid === undefined) {
          yield* batch.close(section, offset)
          throw error
        }
        refusePromise('onInvalid', onInvalid(error, result.bytes, { path, offset }))
        batch.invalidLines++
      } else {
        const size = result.data.length + ENTRY_OVERHEAD_BYTES + (typeof value === 'string' ? metadataBytes(result) : 0)
        if (batch.bytes + size > maxBytes) yield* batch.close(section, offsetOf(number))
        batch.entries.push(result)
        batch.bytes += size
      }
    }

    yield* batch.close(section, section.end)
  }
}

class OpenBatch {
  /** The offset of its first line. */
  start: number
  entries: EncodedEntry[] = []
  bytes = 0
  invalidLines = 0
  zerosAt: number | undefined

  constructor(start: number) {
    this.start = start
  }

  /** Returns the lines before `offset` as a batch, if there are any, and begins the next batch there. */
  close(section: Section, offset: number): Batch[] {
    if (offset === this.start) return []
    const { entries, bytes, invalidLines } = this
    const zerosAt = this.zerosAt !== undefined && this.zerosAt < offset ? this.zerosAt : undefined
    if (zerosAt !== undefined) this.zerosAt = undefined
    Object.assign(this, { start: offset, entries: [], bytes: 0, invalidLines: 0 })
    return [{ ...section.progressAt(offset), entries, bytes, invalidLines, zerosAt }]
  }
}

/** One append may take half of `retention.maxBytes`, and the NDJSON format stores a byte as up to six. */
export function batchLimit({ maxBatchBytes, retention }: SizeLimits): number {
  return Math.min(maxBatchBytes / 2, (retention?.maxBytes ?? Infinity) / 16)
}

/** The block's first line begins at `firstOffset`, which can be in an earlier block. */
function splitLines(converter: LineConverter, block: Block, takesRest: boolean, firstOffset: number): Section {
  const { start, bytes, progressAt } = block
  const lines = converter.split(bytes, takesRest)
  if (block.hasLateNewline && lines[0]?.number === 0) lines.shift()

  let line = 0
  let at = 0
  function offsetOf(number: number): number {
    for (; line < number; line++) at = bytes.indexOf(0x0a, at) + 1
    return number === 0 ? firstOffset : start + at
  }
  const completeBytes = takesRest ? bytes.length : bytes.lastIndexOf(0x0a) + 1
  return { lines, offsetOf, end: completeBytes > 0 ? start + completeBytes : firstOffset, progressAt }
}
