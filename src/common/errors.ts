import { escapeControls, printable } from '../util/printable.js'
import { describeThrownObject } from '../util/thrown-object.js'

/** All error codes. docs/reference/errors.md gives the cause and remedy of each. */
export type WalErrorCode =
  | 'WAL_CLOSED'
  | 'WAL_LOCKED'
  | 'WAL_READ_ONLY'
  | 'WAL_NOT_FOUND'
  | 'WAL_IO'
  | 'WAL_NO_SPACE'
  | 'WAL_FAILED'
  | 'WAL_CORRUPT'
  | 'WAL_TRUNCATED'
  | 'WAL_ERASED'
  | 'WAL_INDEX_OUT_OF_RANGE'
  | 'WAL_WRONG_EXPECTED_INDEX'
  | 'WAL_WRONG_EXPECTED_VERSION'
  | 'WAL_DUPLICATE'
  | 'WAL_PRODUCER_ACTIVE'
  | 'WAL_TOO_MANY_PRODUCERS'
  | 'WAL_ENTRY_TOO_LARGE'
  | 'WAL_BATCH_TOO_LARGE'
  | 'WAL_BACKPRESSURE'
  | 'WAL_OVERLOADED'
  | 'WAL_OUTCOME_UNKNOWN'
  | 'WAL_INVALID_ENTRY'
  | 'WAL_INVALID_OPTION'
  | 'WAL_MISMATCH'
  | 'WAL_UNSUPPORTED_VERSION'
  | 'WAL_UNSUPPORTED'
  | 'WAL_TRANSACTION_CLOSED'
  | 'WAL_TRANSACTION_EXPIRED'
  | 'WAL_CONSUMER_ACTIVE'
  | 'WAL_TIMEOUT'
  | 'WAL_FENCED'
  | 'WAL_INTERNAL'

/** The kind of corruption. See `Finding` for definitions. */
export type CorruptionKind =
  | 'torn'
  | 'corrupt'
  | 'missing'
  | 'duplicate'
  | 'foreign'
  | 'gap'
  | 'manifest'
  | 'index'
  | 'checkpoint'
  | 'snapshot'

/** Optional details of a `WalError`. */
export interface WalErrorDetails {
  cause?: unknown
  index?: number
  firstIndex?: number
  lastIndex?: number
  lost?: 'before' | 'after'
  segment?: string
  line?: number | undefined
  offset?: number
  kind?: CorruptionKind
  fenced?: boolean
  key?: string
  expected?: number
  actual?: number
  producer?: string
  heldBy?: readonly string[]
  // Never set by append(): frameworks would blame the client for an entry that the handler has built.
  statusCode?: number
}

/** Identifies a WalError across copies of this module. */
const BRAND: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.WalError')

/** The error reference ships in the package. */
const PAGE = 'walrus-wal/docs/reference/errors.md#'

/** Appends the documentation link, removing links from any nested messages. */
function withDocsLink(message: string, code: WalErrorCode): string {
  return `${asMessage(withoutDocsLinks(message))} See ${PAGE}${code.toLowerCase()}`
}

function withoutDocsLinks(message: string): string {
  return message.replaceAll(/ See walrus-wal\/docs\/reference\/errors\.md#wal_\w+/g, '')
}

/** Far above our own texts. Only a quoted value makes a message this long. */
const MAX_MESSAGE_LENGTH = 900

/** Every message passes through this, because it may quote a key, a line or anything else that a client has chosen. */
export function asMessage(text: string): string {
  return asSentence(printable(text, MAX_MESSAGE_LENGTH))
}

export function asSentence(message: string): string {
  return /[.?!]$/.test(message) ? message : `${message}.`
}

/** Also recognizes errors from another realm. Under Jest, Node's own errors fail `instanceof Error`. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || Object.prototype.toString.call(value) === '[object Error]'
}

/** Accepts anything that an application can throw. String() fails for an object without a prototype. */
export function messageOf(error: unknown): string {
  try {
    return String(isError(error) ? error.message : error)
  } catch {
    return Object.prototype.toString.call(error)
  }
}

/** Limits the description of an error whose causes are very many or never end. */
const MAX_CAUSES = 8

/**
 * The message of an error, followed by those of its causes. fetch() says only "fetch failed", and keeps the reason in
 * `cause`, or in `cause.errors` if the host has several addresses. A result that exceeds `maxLength` is shortened so that
 * each message keeps its start.
 */
export function describeError(error: unknown, maxLength = Infinity): string {
  const messages: string[] = []
  const chain = [error]
  for (let i = 0; i < chain.length && i <= MAX_CAUSES; i++) {
    const { message, causes } = readError(chain[i])
    chain.push(...causes.filter(cause => !chain.includes(cause)))
    // Many errors repeat the message of their cause.
    if (!messages.some(known => escapeControls(known).includes(reasonOf(message))) && message !== '')
      messages.push(message)
  }

  // A documentation link or a period in front of the colon would hide that a cause follows.
  const parts = messages.map((message, i) => (i < messages.length - 1 ? reasonOf(message) : message))
  const text = parts.join(': ')
  if (text.length <= maxLength) return text || 'An empty message'
  const share = Math.floor((maxLength + 2) / parts.length) - 2
  return parts.map(message => (message.length > share ? `${message.slice(0, share - 1)}…` : message)).join(': ')
}

/** An application can throw anything, including a plain object, or one whose getters throw. */
function readError(error: unknown): { message: string; causes: unknown[] } {
  try {
    const { message, cause, errors } = Object(error)
    // These are the issues of a schema. The message has the first few, and all of them can be a very long text.
    if (error instanceof WalError && Array.isArray(cause)) return { message, causes: [] }
    // A plain object without a message can be a record, whose `cause` and `errors` are data.
    const hasMessage = typeof message === 'string'
    const listed = hasMessage ? [cause, ...(Array.isArray(errors) ? errors.slice(0, MAX_CAUSES) : [])] : []
    const causes = listed.filter(each => each !== undefined && each !== null)
    if (hasMessage && (message.trim() !== '' || causes.length > 0)) return { message, causes }
    if (error !== Object(error)) return { message: messageOf(error), causes }
    return { message: describeThrownObject(Object(error), isError(error)), causes }
  } catch {
    return { message: messageOf(error), causes: [] }
  }
}

/** Formats an error's message for embedding in another message. */
export function reasonOf(error: unknown): string {
  return escapeControls(withoutDocsLinks(messageOf(error))).replace(/\.$/, '')
}

/** For the `cause` of an error. JSON.parse() quotes its input as it is, and Node.js prints a cause with its error. */
export function escapeSyntaxError(error: unknown): unknown {
  if (!isError(error) || error.name !== 'SyntaxError') return error
  const message = escapeControls(error.message)
  return message === error.message ? error : new SyntaxError(message)
}

/** The error class for all log failures. Branch on `code`; message text may change between releases. */
export class WalError extends Error {
  /**
   * Makes `instanceof` work when a process has loaded several copies of the package.
   * @internal
   */
  static override [Symbol.hasInstance](value: unknown): boolean {
    // biome-ignore lint/complexity/noThisInStatic: subclasses inherit this method, and `this` is then the subclass.
    if (this === WalError) return typeof value === 'object' && value !== null && BRAND in value
    // biome-ignore lint/complexity/noThisInStatic: as above.
    return Function.prototype[Symbol.hasInstance].call(this, value)
  }

  readonly code: WalErrorCode
  /** Index of the affected entry. */
  declare readonly index?: number
  /** First index of the affected range. */
  declare readonly firstIndex?: number
  /** Last index of the affected range. */
  declare readonly lastIndex?: number
  /** With `WAL_TRUNCATED`: whether the deleted entries were before or after the retained range. */
  declare readonly lost?: 'before' | 'after'
  /** Path of the affected segment file. */
  declare readonly segment?: string
  /** Byte offset in that file. */
  declare readonly offset?: number
  /** From `lines()` and `input: 'lines'`: number of the invalid line, counting from 1. */
  declare readonly line?: number
  /** From `writable()` and `transform()`: number of the rejected chunk, counting from 1. */
  declare readonly chunk?: number
  /** With `WAL_CORRUPT`: the kind of corruption. */
  declare readonly kind?: CorruptionKind
  /** With `WAL_FAILED` on JetStream: true if another writer took over the log. */
  declare readonly fenced?: boolean
  /** The affected key. */
  declare readonly key?: string
  /** With `key`: the version that the caller expected. */
  declare readonly expected?: number
  /** With `key`: its current version (`WAL_WRONG_EXPECTED_VERSION`) or oldest retained version (`WAL_TRUNCATED`). */
  declare readonly actual?: number
  /** Id of the affected producer. */
  declare readonly producer?: string
  /** With `WAL_NO_SPACE` from a log with `retention`: what holds the oldest entries, in words that can change, such as `consumer 'uplink'`. */
  declare readonly heldBy?: readonly string[]
  /** Only if `atomicWritable()` has refused its input: the HTTP status 400, 413 or 422. The message is fit for the sender. */
  declare readonly statusCode?: number

  constructor(code: WalErrorCode, message: string, details: WalErrorDetails = {}) {
    const { cause, ...fields } = details
    // A message with a status goes to a remote client, which has no use for a path in this package.
    const text = fields.statusCode === undefined ? withDocsLink(message, code) : asMessage(withoutDocsLinks(message))
    super(text, cause === undefined ? undefined : { cause })
    Object.defineProperty(this, BRAND, { value: true })
    this.name = 'WalError'
    this.code = code
    for (const [key, value] of Object.entries(fields)) {
      if (value !== undefined) Object.assign(this, { [key]: value })
    }
  }
}

/** Creates the error for a failed internal assertion. No input should be able to cause one. */
export function invariantViolation(rule: string, details: WalErrorDetails = {}): WalError {
  const message = `${rule} This is a bug in walrus-wal. No data was returned or written. Please report it.`
  return new WalError('WAL_INTERNAL', message, details)
}

/** Creates `WAL_CLOSED`. `unfinished` describes the operation that close() interrupted, if any. */
export function logClosed(name: string, unfinished?: string): WalError {
  const sentence = `The log in ${name} is closed.`
  return new WalError('WAL_CLOSED', unfinished === undefined ? sentence : `${sentence} ${unfinished}`)
}

/** On JetStream, the default of `maxEntryBytes` is already the most that the servers accept. */
export const RAISE_ENTRY_LIMIT = "Raise the option (on JetStream, first the servers' max_payload)"

/** Parts with one sequence would be rejected as duplicates of the first, which callers take as success. */
export const SPLIT_ADVICE = 'If you split it instead, the parts are not atomic and cannot share a producer sequence.'

/** `operation` was running when the entries after `keptIndex` were removed from a log that ended at `lastIndex`. */
export function interruptedByTruncation(operation: string, keptIndex: number, lastIndex: number): WalError {
  const message = `truncateAfter() or reset() removed the entries after ${keptIndex}, which interrupted ${operation}. Check what the log contains now, then start it again.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', firstIndex: keptIndex + 1, lastIndex })
}
