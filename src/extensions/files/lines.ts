/* Turns lines into entries, by the route of `input: 'lines'` or through `parse`. */
import { encodeData } from '../../codec/encodings/encoding.js'
import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import type { Log } from '../../core/backend.js'
import { refusePromise } from '../../core/callbacks.js'
import { asSentence, reasonOf, WalError } from '../../core/errors.js'
import { MAX_KEY_BYTES } from '../../core/keys.js'
import type { EntryInput } from '../../core/types/entries.js'
import type { LinesOptions } from '../../core/types/write-streams.js'
import { wrongType } from '../../core/validate.js'
import { createSplitter } from '../../streams/appender.js'
import { toEntry } from '../../streams/input.js'
import { LineSplitter } from '../../streams/line-splitter.js'
import { recordError } from '../../streams/record-error.js'
import { assertBatchFits } from '../../streams/unstorable.js'
import type { Progress } from './fingerprint.js'
import type { FollowFilesOptions } from './types.js'

const MAX_LINE_BYTES = 16 << 20
/** Any entry can be the last of its batch, which also stores the producer. */
const LONGEST_PRODUCER_ID = /* @__PURE__ */ 'x'.repeat(MAX_KEY_BYTES)

type Parse = NonNullable<FollowFilesOptions['parse']>
export type EncodedEntry = EntryInput<Uint8Array>

export interface InvalidLine {
  readonly error: WalError
  readonly bytes: Buffer
}

export interface Line {
  /** Counts from 0 in each call of split(). */
  readonly number: number
  /** A string is waiting for parse(). */
  readonly value: EncodedEntry | InvalidLine | string
}

/** The lines that one block completes. */
export interface Section {
  readonly lines: readonly Line[]
  /** Where the last of them ends. */
  readonly end: number
  /** Where one begins, for numbers that never decrease. */
  offsetOf(number: number): number
  /** `offset` must be the end of one. */
  progressAt(offset: number): Progress
}

export class LineConverter {
  readonly #log: Log<unknown, unknown>
  readonly #parse: Parse | undefined
  readonly #path: string
  readonly #splitter: LineSplitter
  #lines: Line[] = []
  #firstNumber = 0

  constructor(log: Log<unknown, unknown>, parse: Parse | undefined, path: string, isAtStart: boolean) {
    this.#log = log
    this.#parse = parse
    this.#path = path

    const options: LinesOptions = {
      maxLineBytes: MAX_LINE_BYTES,
      onInvalid: (error, bytes) => this.#push({ error, bytes }),
    }
    this.#splitter =
      parse === undefined
        ? createSplitter(log.encoding, options, value => this.#push(this.#checked({ data: this.#encode(value) })))
        : new LineSplitter({ ...options, as: 'text', validate: text => this.#push(text as string) })
    // Only the first line of a file can have a byte order mark.
    if (!isAtStart) this.#splitter.lineNumber++
  }

  /** Returns the lines that these bytes complete. Their entries are valid until the next call. */
  split(bytes: Buffer, addsNewline: boolean): Line[] {
    this.#lines = []
    this.#firstNumber = this.#splitter.lineNumber
    const { error } = this.#splitter.write(addsNewline ? [{ chunk: bytes }, { chunk: '\n' }] : [{ chunk: bytes }])
    if (error !== undefined) throw error
    return this.#lines
  }

  /**
   * Returns undefined if `parse` leaves the line out. A result that is no entry at all is a TypeError, because `onInvalid`
   * would otherwise skip every line for good.
   */
  parse(text: string): EncodedEntry | InvalidLine | undefined {
    const parse = this.#parse!
    let result: EntryInput<unknown> | undefined
    try {
      result = parse(text, this.#path)
    } catch (cause) {
      const error = new WalError('WAL_INVALID_ENTRY', `parse() rejected it: ${reasonOf(cause)}`, { cause })
      return { error, bytes: Buffer.from(text) }
    }
    if (result === undefined) return undefined
    refusePromise('parse', result)
    if (typeof result !== 'object' || result === null || !('data' in result))
      throw wrongType("The option 'parse' of followFiles() must return an entry such as { data }, or undefined")

    try {
      const entry = toEntry('parse()', result, undefined)
      return this.#checked({ ...entry, data: this.#log.encode(entry.data, entry) })
    } catch (thrown) {
      return { error: recordError(thrown), bytes: Buffer.from(text) }
    }
  }

  #encode(value: unknown): Uint8Array {
    const log = this.#log
    return value instanceof VerbatimLine ? encodeData(log.encoding, value as never) : log.encode(value)
  }

  #push(value: Line['value']): void {
    this.#lines.push({ number: this.#splitter.lineNumber - this.#firstNumber, value })
  }

  #checked(entry: EncodedEntry): EncodedEntry {
    assertBatchFits([entry], LONGEST_PRODUCER_ID, this.#log.sizeLimits)
    return entry
  }
}

/** The splitter's errors count lines from where this visit began, and name an option that followFiles() lacks. */
export function locatedError({ error }: InvalidLine, path: string, offset: number): WalError {
  const problem = reasonOf(error)
    .replace(/^Line \d+/, 'It')
    .replace(/\. Check the input, or raise maxLineBytes/, '')
  const message = `The line at byte ${offset} of ${path} is invalid. ${asSentence(problem)}`
  return new WalError(error.code, message, { cause: error.cause, offset })
}
