import { isUtf8 } from 'node:buffer'
import type { Transform as NodeTransform, TransformCallback } from 'node:stream'
import { reasonOf, WalError } from '../core/errors.js'
import { checkOptions, integerOf, oneOf } from '../core/validate.js'
import { Transform } from './node-stream.js'

/** Options for `lines()`. */
export interface LinesOptions {
  /**
   * What each line becomes. Default: `'text'`.
   * - `'text'`: a string, without the `\n` or `\r\n`. Invalid UTF-8 is an error.
   * - `'bytes'`: a Buffer of everything before the `\n`, including any `\r`.
   * - `'json'`: the parsed value, for piping NDJSON into a `json()` log. Blank lines are skipped. Invalid JSON, a
   *   number that JavaScript would round, and a bare `null` (which would end the stream) are errors.
   */
  as?: 'text' | 'bytes' | 'json' | undefined
  /** Maximum line length in bytes, without the line ending. Default: 16 MiB, like `maxEntryBytes`. */
  maxLineBytes?: number | undefined
}

/**
 * Returns a Transform that splits bytes into lines. The last line needs no newline.
 *
 * On an invalid line, the stream emits the preceding lines and then fails with `WAL_INVALID_ENTRY` or
 * `WAL_ENTRY_TOO_LARGE`. The error's `line` property counts from 1.
 *
 * @example
 * await pipeline(createReadStream('events.ndjson'), lines({ as: 'json' }), wal.writable())
 */
export function lines(options: LinesOptions = {}): NodeTransform {
  checkOptions('lines()', options, { as: oneOf('text', 'bytes', 'json'), maxLineBytes: integerOf(1) })
  return new LineSplitter(options)
}

const LF = 0x0a
const CR = 0x0d
const LONE_SURROGATE = 'contains a lone surrogate, which UTF-8 cannot encode'

class LineSplitter extends Transform {
  readonly #as: NonNullable<LinesOptions['as']>
  readonly #maxLineBytes: number
  /** The start of the current line, as bytes, because a chunk can end inside a character. */
  #partial = Buffer.alloc(0)
  #partialBytes = 0
  /** The first half of a surrogate pair, if the last chunk was a string that ended with one. */
  #highSurrogate = ''
  #lineNumber = 1
  /** Fails the stream. Deferred until the buffered lines have been read, because an error discards them. */
  #fail: (() => void) | undefined

  constructor({ as = 'text', maxLineBytes = 16 << 20 }: LinesOptions) {
    // The default conversion of strings replaces each half of a split surrogate pair with U+FFFD.
    super({ readableObjectMode: true, decodeStrings: false })
    this.#as = as
    this.#maxLineBytes = maxLineBytes
  }

  override _transform(chunk: Buffer | string, encoding: BufferEncoding, callback: TransformCallback): void {
    this.#emitLines(callback, values => {
      if (typeof chunk === 'string' && /^utf-?8$/i.test(encoding)) this.#writeString(chunk, values)
      else if (this.#highSurrogate !== '') throw this.#invalid(LONE_SURROGATE)
      else this.#writeBytes(typeof chunk === 'string' ? Buffer.from(chunk, encoding) : chunk, values)
    })
  }

  override _flush(callback: TransformCallback): void {
    this.#emitLines(callback, values => {
      if (this.#highSurrogate !== '') throw this.#invalid(LONE_SURROGATE)
      this.#split(this.#takePartial(Buffer.alloc(0)), values)
    })
  }

  override read(size?: number): unknown {
    const value = super.read(size)
    this.#failIfDrained()
    return value
  }

  #emitLines(callback: TransformCallback, collect: (values: unknown[]) => void): void {
    const values: unknown[] = []
    let failure: Error | undefined
    try {
      collect(values)
    } catch (error) {
      failure = error as Error
    }
    for (const value of values) this.push(value)
    if (failure === undefined) callback()
    else this.#fail = () => callback(failure)
    this.#failIfDrained()
  }

  #failIfDrained(): void {
    const fail = this.#fail
    if (fail === undefined || this.readableLength > 0) return
    this.#fail = undefined
    fail()
  }

  #writeString(chunk: string, values: unknown[]): void {
    const text = this.#highSurrogate + chunk
    const end = text.isWellFormed() ? text.length : text.search(/[\ud800-\udfff]/u)
    this.#writeBytes(Buffer.from(text.slice(0, end)), values)
    this.#highSurrogate = text.slice(end)
    if (!/^[\ud800-\udbff]?$/.test(this.#highSurrogate)) throw this.#invalid(LONE_SURROGATE)
  }

  #writeBytes(chunk: Buffer, values: unknown[]): void {
    const end = chunk.lastIndexOf(LF) + 1
    if (end > 0) this.#split(this.#takePartial(chunk.subarray(0, end)), values)
    if (end === chunk.length) return
    const length = this.#partialBytes + chunk.length - end
    // A trailing CR may turn out to be part of the line ending.
    this.#checkLength(length - (chunk.at(-1) === CR ? 1 : 0))
    // A list of chunks would take a hundred times maxLineBytes if the source sent one byte at a time.
    if (length > this.#partial.length) this.#partial = Buffer.concat([this.#partial], 2 * length)
    chunk.copy(this.#partial, this.#partialBytes, end)
    this.#partialBytes = length
  }

  #takePartial(rest: Buffer): Buffer {
    // Emitted Buffers must not alias the input, which the source may reuse.
    if (this.#partialBytes === 0 && this.#as !== 'bytes') return rest
    const bytes = Buffer.concat([this.#partial.subarray(0, this.#partialBytes), rest])
    this.#partial = Buffer.alloc(0)
    this.#partialBytes = 0
    return bytes
  }

  /** `bytes` contains complete lines. Only at the end of the input can the last one lack a newline. */
  #split(bytes: Buffer, values: unknown[]): void {
    // Decoding a block at once is several times faster than decoding each line.
    if (this.#as !== 'bytes' && bytes.at(-1) === LF && bytes.length <= this.#maxLineBytes && isUtf8(bytes)) {
      for (const line of bytes.toString('utf8', 0, bytes.length - 1).split('\n')) {
        this.#addText(line.endsWith('\r') ? line.slice(0, -1) : line, values)
        this.#lineNumber++
      }
      return
    }
    for (let start = 0; start < bytes.length; this.#lineNumber++) {
      const newline = bytes.indexOf(LF, start)
      const end = newline < 0 ? bytes.length : newline
      const hasCrLf = this.#as !== 'bytes' && newline > start && bytes[end - 1] === CR
      const line = bytes.subarray(start, hasCrLf ? end - 1 : end)
      this.#checkLength(line.length)
      if (this.#as === 'bytes') values.push(line)
      else if (isUtf8(line)) this.#addText(line.toString(), values)
      else throw this.#invalid("is not valid UTF-8. Convert the input, or use lines({ as: 'bytes' })")
      start = end + 1
    }
  }

  #addText(line: string, values: unknown[]): void {
    if (this.#as === 'text') values.push(line)
    else if (line.trim() !== '') values.push(this.#parse(this.#lineNumber === 1 ? line.replace(/^\ufeff/, '') : line))
  }

  #parse(line: string): unknown {
    let value: unknown
    try {
      value = JSON.parse(line)
    } catch (cause) {
      throw this.#invalid(`is not valid JSON: ${reasonOf(cause)}`, cause)
    }
    if (value === null) throw this.#invalid('is null, which a Node.js stream cannot carry. Wrap it in an object')
    const number = findRoundedNumber(line)
    if (number === undefined) return value
    throw this.#invalid(
      `contains ${number}, which would become ${Number(number)}. Quote it, or store the lines as text`,
    )
  }

  #checkLength(length: number): void {
    if (length <= this.#maxLineBytes) return
    const message = `Line ${this.#lineNumber} is longer than ${this.#maxLineBytes} bytes. Check the input, or raise maxLineBytes of lines().`
    throw new WalError('WAL_ENTRY_TOO_LARGE', message, { line: this.#lineNumber })
  }

  #invalid(problem: string, cause?: unknown): WalError {
    return new WalError('WAL_INVALID_ENTRY', `Line ${this.#lineNumber} ${problem}`, { line: this.#lineNumber, cause })
  }
}

/** Returns the first number in valid JSON whose value would change if it were parsed and serialized again. */
function findRoundedNumber(json: string): string | undefined {
  // A double preserves any 15 significant digits with a two-digit exponent.
  if (!/[\d.]{16}|\d[eE][+-]?\d{3}/.test(json)) return undefined
  const withoutStrings = json.replace(/\\./g, '').replace(/"[^"]*"/g, '')
  const digits = (number: string) => /[1-9](\d*[1-9])?/.exec(number.split(/e/i)[0]!.replace('.', ''))?.[0]
  return withoutStrings.match(/-?\d[\d.eE+-]*/g)?.find(literal => {
    const value = Number(literal)
    if (digits(literal) === digits(String(value))) return false
    // C's "%.17g" prints the double 0.1 as 0.10000000000000001.
    return !literal.includes('.') || digits(literal) !== digits(value.toPrecision(17))
  })
}
