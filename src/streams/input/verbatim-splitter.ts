/* Separate from line-splitter.ts, so that a bundle with only lines() does not include it. */
import { isAscii } from 'node:buffer'
import { BufferView } from '../../codec/bytes/buffers.js'
import type { JsonChecker } from '../../codec/encodings/plain-json.js'
import { findUnreadableNumber } from '../../codec/encodings/rounded-number.js'
import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import { CR, LineSplitter, type Lines, type SplitterOptions } from './line-splitter.js'
import type { Piece } from './pieces.js'

interface VerbatimOptions extends SplitterOptions {
  /** Lets a line hold numbers that parsing rounds. See `JsonOptions.lossy`. */
  lossy?: boolean | undefined
  /** Set if a schema checks the value of each line, whose bytes must then hold nothing that the value lacks. */
  repeatsName?: ((json: string, value: unknown) => boolean) | undefined
  /** Whether every line gets parsed anyway. */
  needsValues?: boolean | undefined
  /** Spares most JSON lines the parser. */
  jsonChecker?: (bytes: Buffer) => JsonChecker
}

/** Bounds the memory that an idle stream keeps. Files and sockets deliver 64 KiB at a time. */
const MAX_REUSED_BYTES = 256 << 10

/** Makes each line a VerbatimLine instead of a string or a parsed value. The next write() overwrites its bytes. */
export class VerbatimSplitter extends LineSplitter {
  readonly #isJson: boolean
  readonly #options: VerbatimOptions
  /** See allocate(). */
  #reused = Buffer.alloc(0)
  #reusedBytes = 0

  constructor(options: VerbatimOptions) {
    super(options)
    this.#isJson = options.as === 'json'
    this.#options = options
  }

  override write(piece: Piece): Lines {
    this.#reusedBytes = 0
    return super.write(piece)
  }

  protected override get emitsBuffers(): boolean {
    return true
  }

  /**
   * Returns memory that is valid until the next write(). A new buffer for each chunk would be garbage that V8
   * collects only after tens of megabytes have accumulated. The first chunk is often the only one, and Node.js takes a
   * small one from its pool.
   */
  protected override allocate(length: number): Buffer {
    if (length > MAX_REUSED_BYTES || this.lineNumber === 1) return Buffer.allocUnsafe(length)

    // Lines from earlier parts of the same write() keep the old buffer alive.
    if (this.#reusedBytes + length > this.#reused.length) {
      this.#reused = Buffer.allocUnsafeSlow(Math.min(MAX_REUSED_BYTES, 2 * (this.#reusedBytes + length)))
      this.#reusedBytes = 0
    }
    this.#reusedBytes += length
    return this.#reused.subarray(this.#reusedBytes - length, this.#reusedBytes)
  }

  protected override splitText(bytes: Buffer): void {
    const { buffer, byteOffset } = bytes
    const isJson = this.#isJson
    // In Latin-1, the position of a character is that of its byte.
    const text = bytes.toString('latin1')
    const { needsValues, jsonChecker, lossy = false } = this.#options
    const canParseText = needsValues && isAscii(bytes)
    const checkJson = jsonChecker?.(bytes)

    for (let start = 0; start < text.length; this.lineNumber++) {
      const newline = text.indexOf('\n', start)
      const end = newline > start && bytes[newline - 1] === CR ? newline - 1 : newline
      const line = new BufferView(buffer, byteOffset + start, end - start)
      if (end - start > this.maxLineBytes) {
        this.divertLongLine(line)
      } else if (needsValues) {
        const json = canParseText ? text.slice(start, end) : line.toString()
        this.add(line, this.#tryParse(line, json, checkJson?.(start, end) === 'plain'))
      } else {
        const verdict = isJson ? checkJson?.(start, end) : undefined
        const isExact = verdict === 'has-long-number' && !findUnreadableNumber(text.slice(start, end), lossy)
        // The first line of text may begin with a byte order mark, which add() removes.
        const isValid = isJson ? verdict === 'plain' || isExact : this.lineNumber > 1
        this.add(line, isValid ? new VerbatimLine(line, isJson) : undefined)
      }
      start = newline + 1
    }
  }

  /** Leaves a line that is invalid, blank or has a byte order mark to add(). */
  #tryParse(line: Buffer, json: string, isPlain: boolean): VerbatimLine | undefined {
    if (json.trim() === '') return undefined
    try {
      return new VerbatimLine(line, true, this.parse(json, isPlain))
    } catch {
      return undefined
    }
  }

  protected override toChunk(text: string, value: unknown): VerbatimLine {
    return new VerbatimLine(Buffer.from(text), this.#isJson, value)
  }

  protected override assertExact(line: string, value: unknown, isPlain: boolean): void {
    if (this.#options.repeatsName?.(line, value))
      throw this.invalid(
        'repeats a name within an object, and the schema would see only its last value. Remove the others',
      )
    if (!isPlain) this.refuseNumber(findUnreadableNumber(line, this.#options.lossy ?? false))
  }
}
