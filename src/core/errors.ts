/** The closed list of error codes; docs/reference/errors.md says for each what happened and what to do. */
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
  | 'WAL_INDEX_OUT_OF_RANGE'
  | 'WAL_WRONG_EXPECTED_INDEX'
  | 'WAL_ENTRY_TOO_LARGE'
  | 'WAL_BATCH_TOO_LARGE'
  | 'WAL_BACKPRESSURE'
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

/** What is wrong with the files of a log; `Finding` says of each what it is. */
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

/** Where an error happened; every field is optional and only set when it is known. */
export interface WalErrorDetails {
  cause?: unknown
  index?: number
  firstIndex?: number
  lastIndex?: number
  lost?: 'before' | 'after'
  segment?: string
  offset?: number
  kind?: CorruptionKind
  fenced?: boolean
}

/** On every WalError, of whichever copy of this module. */
const BRAND: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.WalError')

/** Where the section of a code stands: the page is in the package. */
const PAGE = 'walrus-wal/docs/ERRORS.md#'

/** The message with the section that says more at its end, and nowhere else: one error's message often stands in another's. */
function withSection(message: string, code: WalErrorCode): string {
  return `${asSentence(withoutSections(message))} See ${PAGE}${code.toLowerCase()}`
}

function withoutSections(message: string): string {
  return message.replaceAll(/ See walrus-wal\/docs\/ERRORS\.md#wal_\w+/g, '')
}

export function asSentence(message: string): string {
  return /[.?!]$/.test(message) ? message : `${message}.`
}

/** Also one of another realm: under jest the errors of Node.js itself are no instances of the `Error` that this code sees. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || Object.prototype.toString.call(value) === '[object Error]'
}

/** What an error says, as a part of another one's sentence. */
export function reasonOf(error: unknown): string {
  return withoutSections(isError(error) ? error.message : String(error)).replace(/\.$/, '')
}

/** The one error class of the library. Switch on `code`; the message names the file, what was found, what to do and the section of docs/reference/errors.md. */
export class WalError extends Error {
  /**
   * A process may hold two copies of this class, one imported and one required, or of two versions: an error of one is an error of all.
   * @internal
   */
  static override [Symbol.hasInstance](value: unknown): boolean {
    // biome-ignore lint/complexity/noThisInStatic: a class that extends this one inherits the method, and asks for itself.
    if (this === WalError) return typeof value === 'object' && value !== null && BRAND in value
    // biome-ignore lint/complexity/noThisInStatic: as above.
    return Function.prototype[Symbol.hasInstance].call(this, value)
  }

  readonly code: WalErrorCode
  /** Index of the entry concerned. */
  declare readonly index?: number
  /** First index of the range concerned. */
  declare readonly firstIndex?: number
  /** Last index of the range concerned. */
  declare readonly lastIndex?: number
  /** With `WAL_TRUNCATED`: whether the lost entries lay before or after what is kept. */
  declare readonly lost?: 'before' | 'after'
  /** Path of the segment file concerned. */
  declare readonly segment?: string
  /** Byte offset in that file. */
  declare readonly offset?: number
  /** With `WAL_CORRUPT`: what kind of damage it is. */
  declare readonly kind?: CorruptionKind
  /** With `WAL_FAILED`, of a log on a cluster: another writer has taken it over. */
  declare readonly fenced?: boolean

  constructor(code: WalErrorCode, message: string, details: WalErrorDetails = {}) {
    const { cause, ...coordinates } = details
    super(withSection(message, code), cause === undefined ? undefined : { cause })
    Object.defineProperty(this, BRAND, { value: true })
    this.name = 'WalError'
    this.code = code
    for (const [key, value] of Object.entries(coordinates)) {
      if (value !== undefined) Object.assign(this, { [key]: value })
    }
  }
}

/** For what no input can bring about: the code has caught itself about to break a rule of its own, and stops instead of going on. */
export function invariantViolation(rule: string, details: WalErrorDetails = {}): WalError {
  const message = `${rule} This is a bug in walrus-wal, not in your data: nothing was handed out or written. Please report it.`
  return new WalError('WAL_INTERNAL', message, details)
}

/** The one sentence for a log that is closed; `unfinished` says what its closing left undone, where somebody was at it. */
export function logClosed(name: string, unfinished?: string): WalError {
  const sentence = `The log in ${name} is closed.`
  return new WalError('WAL_CLOSED', unfinished === undefined ? sentence : `${sentence} ${unfinished}`)
}
