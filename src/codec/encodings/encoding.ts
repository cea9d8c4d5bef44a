import { isUtf8 } from 'node:buffer'
import { types } from 'node:util'
import { reasonOf, WalError } from '../../core/errors.js'
import type { Encoding, EntryMetadata, StandardSchema } from '../../core/types.js'
import { checkOptions, type OptionRule, rules, wrongType } from '../../core/validate.js'
import { BufferView } from '../bytes/buffers.js'
import { jsonLoss } from './json-loss.js'

/**
 * On decoders of ours that are told of which entry the bytes are. No other gets a second argument: many of those that people name in an
 * encoding take options there, or a length.
 */
const TAKES_HEAD: unique symbol = Symbol.for('walrus-wal.takesHead')

/** On decoders of ours that take a string instead: what the bytes are as UTF-8. */
const FROM_TEXT: unique symbol = Symbol.for('walrus-wal.fromText')
type FromText<Out> = (stored: string, entry: EntryMetadata) => Out

/** On `encodeInto` of ours: gives the text that is stored of data as UTF-8. */
const TO_TEXT: unique symbol = Symbol.for('walrus-wal.toText')
type ToText<In> = (data: In) => string

/** Takes bytes (any view) or a string (stored as UTF-8), gives a Buffer. The default encoding. */
export function bytes(): Encoding<Uint8Array | string, Buffer> {
  return { name: 'bytes', encode: encodeBytes, decode: keepBytes }
}

/** Takes and gives strings, stored as UTF-8. A string with a lone surrogate has no UTF-8 form and is WAL_INVALID_ENTRY. */
export function text(): Encoding<string> {
  const decode = (stored: Buffer): string => decodeUtf8(stored)
  const encoding = { name: 'text', encode: encodeText, decode: Object.assign(decode, { [FROM_TEXT]: keepText }) }
  return withEncodeInto(encoding, checkedText)
}

export interface JsonOptions<T> {
  /** Any Standard Schema validator (zod, valibot, arktype, ...). */
  schema?: StandardSchema<T>
  /** True: the schema is asked on reading too, of what `upcast` has made. Default false. */
  validateOnRead?: boolean
  /** Makes of what was read what is handed out, so that entries of old versions read as new ones do. */
  upcast?: (value: unknown, entry: EntryMetadata) => T
  /** True: what JSON changes or drops without a word (Map, Set, NaN, functions, ...) is stored as JSON has it. Default false: refused. */
  lossy?: boolean
}

/**
 * Takes and gives whatever JSON can hold, stored as JSON text. What JSON would change or drop without a word is refused: Map, Set, NaN,
 * Infinity, typed arrays, functions, undefined in an array, ... Members that are undefined are left out, a Date is read back as a string.
 *
 * The schema is asked on append, synchronously, and only accepts or refuses: what is stored is the value given, not the validator's
 * output. Reading does not validate unless `validateOnRead`. Refused and unserialisable data are WAL_INVALID_ENTRY.
 */
export function json<T = unknown>(options: JsonOptions<T> = {}): Encoding<T> {
  checkOptions('json()', options, jsonRules)
  const validate = validatorOf(options)
  const { upcast, lossy = false } = options
  const check = options.validateOnRead ? validate : undefined
  const fromText = (stored: string, entry?: EntryMetadata): T => {
    const parsed: unknown = JSON.parse(stored)
    const value = upcast === undefined ? parsed : upcast(parsed, entry!)
    check?.(value)
    return value as T
  }
  const decode = (stored: Buffer, entry?: EntryMetadata): T => fromText(decodeUtf8(stored), entry)
  const textOf = (data: T): string => {
    validate?.(data)
    return jsonText(data, lossy)
  }
  const encoding = {
    name: 'json',
    encode: (data: T) => Buffer.from(textOf(data), 'utf8'),
    decode: Object.assign(decode, { [FROM_TEXT]: fromText, ...(upcast === undefined ? {} : { [TAKES_HEAD]: true }) }),
  }
  return withEncodeInto(encoding, textOf)
}

/** Not enumerable: whoever spreads an encoding and replaces its `encode` must not have it passed over. */
function withEncodeInto<In, Out>(encoding: Encoding<In, Out>, toText: ToText<In>): Encoding<In, Out> {
  const encodeInto = (data: In, target: Buffer) => writeUtf8(toText(data), target)
  return Object.defineProperty(encoding, 'encodeInto', { value: Object.assign(encodeInto, { [TO_TEXT]: toText }) })
}

const schemaRule: OptionRule = {
  must: "be a Standard Schema (an object with '~standard')",
  isType: () => true,
  holds: value => typeof (value as StandardSchema<unknown> | null)?.['~standard']?.validate === 'function',
}

/** Made by a call that is said to be pure: a bundler leaves out then what only `json` needs, the rules of all options with it. */
const jsonRules = /* @__PURE__ */ rulesOfJson()

function rulesOfJson() {
  return { schema: schemaRule, validateOnRead: rules.boolean, upcast: rules.function, lossy: rules.boolean }
}

/**
 * Runs an encoding's `encodeInto` or `encode` and holds it to its contract: bytes, or WAL_INVALID_ENTRY. The result may be the caller's
 * own memory, or memory that the next call uses again: whoever keeps it copies it. Only misuse by type stays the TypeError it is.
 */
export function encodeData<In>(encoding: Encoding<In, unknown>, data: In): Uint8Array {
  return encodeChecked(encoding, data, false)
}

/** As `encodeData`, for who keeps the result while others are encoded: it is copied, unless `encode` is one of ours that makes it anew. */
export function encodeOwned<In>(encoding: Encoding<In, unknown>, data: In): Uint8Array {
  const encoded = encodeData(encoding, data)
  return toTextOf(encoding) === undefined ? Buffer.from(encoded) : encoded
}

/**
 * As `encodeData`, by `encodeInto` where there is one: what is returned lies in memory that the next call uses again. To be called, and the
 * result copied, between `beginBrief` and `endBrief`: whoever encodes in there (an encoder or a getter that appends) gets other memory.
 */
export function encodeToScratch<In>(encoding: Encoding<In, unknown>, data: In): Uint8Array {
  return encodeChecked(encoding, data, briefUsers === 1)
}

export function acquireScratch(): void {
  briefUsers++
}

export function releaseScratch(): void {
  briefUsers--
}

function encodeChecked<In>(encoding: Encoding<In, unknown>, data: In, briefly: boolean): Uint8Array {
  let encoded: unknown
  try {
    encoded = (briefly ? encodeIntoScratch(encoding, data) : undefined) ?? encoding.encode(data)
  } catch (error) {
    throw isOurs(error)
      ? error
      : invalid(`Encoding '${encoding.name}' could not encode the data: ${reasonOf(error)}`, error)
  }
  // Not instanceof: where code runs in a realm of its own (jest, vm), a Buffer is no instance of that realm's Uint8Array.
  if (types.isUint8Array(encoded)) return encoded.length > 0 ? encoded : assertThere(encoded)
  // Nobody waits for it; without a handler its rejection would end the process.
  if (isPromise(encoded)) encoded.then(undefined, () => undefined)
  throw invalid(`encode() of encoding '${encoding.name}' must return a Uint8Array, it returned ${describe(encoded)}`)
}

/** Bytes whose memory was transferred to another thread look like none at all. */
function assertThere(empty: Uint8Array): Uint8Array {
  try {
    return new Uint8Array(empty)
  } catch (cause) {
    throw invalid(`The data's memory is no longer there: it was transferred away (to a thread, perhaps)`, cause)
  }
}

/** What one entry is encoded into before it is laid out; one for all logs of the thread. Not the log's own memory: encoders are the user's code. */
const scratch = Buffer.allocUnsafeSlow(1 << 20)
let briefUsers = 0

/** A view of the scratch; undefined where the encoding has no `encodeInto`, or it declines. */
function encodeIntoScratch<In>(encoding: Encoding<In, unknown>, data: In): Uint8Array | undefined {
  const toText = toTextOf(encoding)
  if (toText !== undefined) return textIntoScratch(toText(data))
  const bytes = encoding.encodeInto?.(data, scratch) ?? -1
  if (bytes === -1) return undefined
  const isCount = Number.isInteger(bytes) && bytes >= 0 && bytes <= scratch.length
  if (isCount) return new BufferView(scratch.buffer, 0, bytes)
  throw invalid(
    `encodeInto() of encoding '${encoding.name}' must return how many bytes it wrote, or -1; it returned ${String(bytes)}`,
  )
}

function toTextOf<In>({ encodeInto }: Encoding<In, unknown>): ToText<In> | undefined {
  return (encodeInto as { [TO_TEXT]?: ToText<In> } | undefined)?.[TO_TEXT]
}

/** Where it does not fit, the text is not asked for again: a `toJSON` may say something else the second time. */
function textIntoScratch(text: string): Uint8Array {
  const bytes = writeUtf8(text, scratch)
  return bytes === -1 ? Buffer.from(text, 'utf8') : new BufferView(scratch.buffer, 0, bytes)
}

/** Decodes the entries of a cursor. */
export interface Decoder<Out> {
  (stored: Buffer, index: number, entry: EntryMetadata): Out
  /** As the call, of what the bytes are as text. Absent where the encoding wants the bytes. */
  fromText?: (stored: string, index: number, entry: EntryMetadata) => Out
}

/** What decodes the entries of a cursor, as `decodeData` does; undefined where the bytes are what is handed out. */
export function decoderOf<Out>(encoding: Encoding<never, Out>): Decoder<Out> | undefined {
  if ((encoding.decode as (stored: Buffer) => unknown) === keepBytes) return undefined
  const decoder: Decoder<Out> = (stored, index, entry) => decodeData(encoding, stored, index, entry)
  const { [FROM_TEXT]: fromText } = encoding.decode as { [FROM_TEXT]?: FromText<Out> }
  if (fromText !== undefined) decoder.fromText = decodingText(encoding.name, fromText)
  return decoder
}

function decodingText<Out>(name: string, fromText: FromText<Out>): Decoder<Out>['fromText'] {
  return (stored, index, entry) => {
    try {
      return fromText(stored, entry)
    } catch (cause) {
      throw undecodable(name, { index, bytes: stored.length }, cause)
    }
  }
}

function undecodable(name: string, { index, bytes }: { index: number; bytes: number }, cause: unknown): WalError {
  const message = `Entry ${index} (${bytes} bytes) cannot be decoded as '${name}': ${reasonOf(cause)}`
  return new WalError('WAL_INVALID_ENTRY', `${message}. Was it written with another encoding?`, { cause, index })
}

/** Runs an encoding's `decode`; what it throws becomes WAL_INVALID_ENTRY with the entry's index. */
export function decodeData<Out>(
  encoding: Encoding<never, Out>,
  stored: Buffer,
  index: number,
  entry?: EntryMetadata,
): Out {
  try {
    return TAKES_HEAD in encoding.decode ? withHead(encoding, stored, entry) : encoding.decode(stored)
  } catch (cause) {
    throw undecodable(encoding.name, { index, bytes: stored.length }, cause)
  }
}

function withHead<Out>(encoding: Encoding<never, Out>, stored: Buffer, entry: EntryMetadata | undefined): Out {
  return (encoding.decode as (stored: Buffer, entry: EntryMetadata | undefined) => Out)(stored, entry)
}

/** Whether data go to the log as they were given: bytes, where the encoding is `bytes()`. Asked for each entry, so made once. */
export function isPassThrough(encoding: Encoding<never, unknown>): (data: unknown) => data is Uint8Array {
  return (encoding.encode as unknown) === encodeBytes ? hasBytes : isNever
}

/** What is empty is looked at more closely by `encodeData`. */
function hasBytes(data: unknown): data is Uint8Array {
  return types.isUint8Array(data) && data.length > 0
}

function isNever(_data: unknown): _data is never {
  return false
}

function keepText(stored: string): string {
  return stored
}

function keepBytes(stored: Buffer): Buffer {
  return stored
}

function encodeBytes(data: Uint8Array | string): Uint8Array {
  if (types.isUint8Array(data)) return data
  if (typeof data === 'string') return encodeUtf8(data)
  if (ArrayBuffer.isView(data)) {
    const view = data as ArrayBufferView
    return new Uint8Array(view.buffer, view.byteOffset, view.byteLength)
  }
  throw unexpected('a Uint8Array or a string', data)
}

function encodeText(data: string): Uint8Array {
  return Buffer.from(checkedText(data), 'utf8')
}

function checkedText(data: string): string {
  if (typeof data === 'string') return wellFormed(data)
  throw unexpected('a string', data)
}

/** The most bytes that one unit of a string takes in UTF-8. */
const UTF8_BYTES = 3

/** Bytes written to `target`, or -1 where it may be too small. */
function writeUtf8(text: string, target: Buffer): number {
  const mayNotFit = text.length * UTF8_BYTES > target.length
  return mayNotFit && Buffer.byteLength(text) > target.length ? -1 : target.write(text, 0, target.length, 'utf8')
}

function encodeUtf8(data: string): Uint8Array {
  return Buffer.from(wellFormed(data), 'utf8')
}

function wellFormed(data: string): string {
  // Buffer.from() would put U+FFFD in the place of a lone surrogate: other data than what was given.
  if (data.isWellFormed()) return data
  throw invalid('The string holds a lone surrogate (half of a character), which UTF-8 cannot store')
}

function decodeUtf8(stored: Buffer): string {
  const decoded = stored.toString('utf8')
  // toString() puts U+FFFD in the place of what is no UTF-8, so only a string that holds one needs the closer look.
  if (decoded.includes('\ufffd') && !isUtf8(stored)) throw invalid('The bytes are no valid UTF-8')
  return decoded
}

function jsonText(data: unknown, lossy: boolean): string {
  const encoded: string | undefined = JSON.stringify(data)
  const loss = lossy || encoded === undefined ? undefined : jsonLoss(data)
  if (loss !== undefined) throw invalid(`${loss}; convert it, use structured(), or say json({ lossy: true })`)
  if (encoded !== undefined) return encoded
  throw invalid(`${describe(data)} has no JSON form; use null for "nothing"`)
}

function validatorOf<T>(options: { schema?: StandardSchema<T> }): ((data: unknown) => void) | undefined {
  if (options.schema === undefined) return undefined
  const standard = options.schema['~standard']
  return data => refuseIssues(standard.validate(data))
}

function refuseIssues(result: unknown): void {
  if (isPromise(result)) {
    // Nobody waits for it any more; without a handler its rejection would end the process.
    result.then(undefined, () => undefined)
    throw invalid(
      'The schema validates asynchronously; append decides synchronously, so use a schema without async parts',
    )
  }
  const issues = (result as { issues?: readonly SchemaIssue[] } | null | undefined)?.issues
  if (issues) throw invalid(`The schema refused the data: ${issues.map(describeIssue).join('; ')}`, issues)
}

interface SchemaIssue {
  readonly message: string
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined
}

function describeIssue({ message, path }: SchemaIssue): string {
  if (path === undefined || path.length === 0) return message
  return `${path.map(step => String(typeof step === 'object' ? step.key : step)).join('.')}: ${message}`
}

function isPromise(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as { then?: unknown } | null | undefined)?.then === 'function'
}

function isOurs(error: unknown): boolean {
  if (error instanceof WalError) return true
  return error instanceof TypeError && (error as { code?: unknown }).code === WRONG_TYPE
}

/** Node's own code for an argument of a wrong type. */
const WRONG_TYPE = 'ERR_INVALID_ARG_TYPE'

function unexpected(expected: string, got: unknown): TypeError {
  return wrongType(`Expected ${expected}, got ${describe(got)}`)
}

function invalid(message: string, cause?: unknown): WalError {
  return new WalError('WAL_INVALID_ENTRY', message, { cause })
}

function describe(value: unknown): string {
  if (value === null || value === undefined) return String(value)
  if (typeof value !== 'object') return `a ${typeof value}`
  return `an instance of ${value.constructor?.name ?? 'Object'}`
}
