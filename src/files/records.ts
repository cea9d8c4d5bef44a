/* Joins lines into records, for `recordStart`. A section ends between two records, so no stored offset lies within one. */
import { isUtf8 } from 'node:buffer'
import { WalError } from '../core/errors.js'
import type { Block } from './blocks.js'
import type { Progress } from './fingerprint.js'
import { type Line, MAX_LINE_BYTES, type Section } from './lines.js'

/** The limit does not count the last CR and LF. */
const MAX_KEPT_BYTES = MAX_LINE_BYTES + 2

export class RecordSplitter {
  readonly #pattern: RegExp
  /** The complete lines of the open record. */
  readonly #record: Span
  /** The line after them. It is tested only once it is complete, because a pattern can match a part and not the whole. */
  readonly #line: Span
  /** The start of that line, which can turn out to end a record when its block is gone. */
  #lineStart: Progress

  constructor(pattern: RegExp, from: Progress) {
    this.#pattern = pattern
    this.#record = new Span(from.offset)
    this.#line = new Span(from.offset)
    this.#lineStart = { offset: from.offset, check: from.check }
  }

  /** Returns the records that the block completes. `endsLine` and `endsRecord` say what its end completes too. */
  split(block: Block, endsLine: boolean, endsRecord: boolean): Section {
    const { bytes } = block
    const record = this.#record
    const line = this.#line
    const lines: Line[] = []
    const offsets: number[] = []
    const closeRecord = () => {
      if (record.size === 0) return
      lines.push({ number: lines.length, value: contentOf(record) })
      offsets.push(record.start)
      record.restartAt(record.end)
    }

    let at = 0
    if (block.hasLateNewline) {
      at = bytes.indexOf(0x0a) + 1
      for (const span of [record, line]) span.restartAt(block.start + at)
    }
    while (at < bytes.length) {
      const end = bytes.indexOf(0x0a, at) + 1 || bytes.length
      line.add(bytes.subarray(at, end))
      at = end
      if (bytes[end - 1] !== 0x0a && !endsLine) break
      // Unlike test(), search() ignores the state that the flags `g` and `y` keep.
      if (withoutNewline(line.kept).toString().search(this.#pattern) >= 0) closeRecord()
      record.add(line.kept, line.size)
      line.restartAt(line.end)
    }
    if (endsRecord) closeRecord()

    const carried = this.#lineStart
    const progressAt = (offset: number) => (offset === carried.offset ? carried : block.progressAt(offset))
    this.#lineStart = progressAt(line.start)
    return { lines, offsetOf: number => offsets[number]!, end: record.start, progressAt }
  }
}

/** A range of the file that grows at its end. Only its first MAX_KEPT_BYTES are in memory. */
class Span {
  start: number
  size = 0
  #buffer = Buffer.alloc(0)

  constructor(start: number) {
    this.start = start
  }

  get end(): number {
    return this.start + this.size
  }

  /** Valid until restartAt(). */
  get kept(): Buffer {
    return this.#buffer.subarray(0, this.size)
  }

  /** `size` includes the bytes that another span has not kept. */
  add(bytes: Buffer, size = bytes.length): void {
    const needed = Math.min(this.size + size, MAX_KEPT_BYTES)
    if (needed > this.#buffer.length) this.#buffer = Buffer.concat([this.#buffer], Math.min(2 * needed, MAX_KEPT_BYTES))
    if (this.size < needed) bytes.copy(this.#buffer, this.size)
    this.size += size
  }

  restartAt(start: number): void {
    this.start = start
    this.size = 0
  }
}

function contentOf(record: Span): Line['value'] {
  const bytes = withoutNewline(record.kept)
  if (record.size > MAX_KEPT_BYTES || bytes.length > MAX_LINE_BYTES) {
    const message = `It begins a record of more than ${MAX_LINE_BYTES} bytes. Check that recordStart matches the first line of each record.`
    return { error: new WalError('WAL_ENTRY_TOO_LARGE', message), bytes: Buffer.concat([bytes], MAX_LINE_BYTES) }
  }
  if (!isUtf8(bytes)) {
    const error = new WalError('WAL_INVALID_ENTRY', 'It begins a record that is not valid UTF-8.')
    return { error, bytes: Buffer.from(bytes) }
  }
  return record.start === 0 ? bytes.toString().replace(/^\ufeff/, '') : bytes.toString()
}

function withoutNewline(bytes: Buffer): Buffer {
  return bytes.at(-1) === 0x0a ? bytes.subarray(0, bytes.at(-2) === 0x0d ? -2 : -1) : bytes
}
