import type { Http2ServerRequest, ServerHttp2Stream } from 'node:http2'
import type { Readable } from 'node:stream'
import { isValidKey, keyRule } from '../../common/keys.js'
import type { AtomicWritableOptions, WalAtomicWritable } from '../../common/types/write-streams.js'
import { checkOptions, integerOf, invalidOption, oneOf, rules, wrongType } from '../../common/validate.js'
import { keepAliveUntil } from '../../util/keep-alive.js'
import { lineRules } from '../input/line-splitter.js'
import { checkSources } from '../input/piped-source.js'
import { type Callback, destroyOnAbort, disposeWriteStream, failIfAborted, settle } from '../node/lifecycle.js'
import { Writable } from '../node/node-stream.js'
import { abortError, failUnfinished } from '../node/pipeline-failure.js'
import type { AtomicAppender } from './atomic-appender.js'
import { inputTooLarge, invalidInput } from './atomic-errors.js'
import { AtomicInput, MAX_INPUT_BYTES } from './atomic-input.js'

/** Leaves a sender at least 119 of the 255 bytes of a key. */
const MAX_SCOPE_BYTES = 128

/** A stream for each source would not be atomic, and the streams could not share the idempotency key. */
const ONE_GENERATOR =
  'Pass pipeline() one async generator that reads the sources in turn, and adds a newline after each one whose last line has none.'

const optionRules = {
  // The sender chooses the value, so a bad one fails the stream instead of the call.
  idempotencyKey: { must: 'be a string', isType: () => true },
  scope: keyRule,
  input: oneOf('data', 'lines'),
  as: lineRules().as,
  lists: lineRules().lists,
  maxBytes: integerOf(1, MAX_INPUT_BYTES),
  signal: rules.signal,
}

/** Creates the stream returned by atomicWritable(). The TSDoc of that method has its rules. */
export function atomicWritable(appender: AtomicAppender, options: AtomicWritableOptions): WalAtomicWritable {
  checkAtomicOptions(options)
  return new AtomicWritable(appender, options)
}

function checkAtomicOptions(options: AtomicWritableOptions): void {
  checkOptions('atomicWritable()', options, optionRules)

  if (!Reflect.has(options ?? {}, 'idempotencyKey'))
    throw invalidOption("atomicWritable() requires the option 'idempotencyKey'. Pass the key that the sender chose.")
  for (const name of ['as', 'lists'] as const)
    if (options[name] !== undefined && options.input !== 'lines')
      throw invalidOption(`Option '${name}' of atomicWritable() needs input: 'lines'.`)
  // A missing account id must not make senders share their keys.
  if ('scope' in options && options.scope === undefined)
    throw invalidOption("Option 'scope' of atomicWritable() is undefined. Pass the id of the sender.")
  if (encodeURIComponent(options.scope ?? '').length > MAX_SCOPE_BYTES) throw scopeTooLong()
}

/** The key of the entries, if it is valid. The escaped scope has no colon, so no sender can name another scope's key. */
function entryKey({ scope = '', idempotencyKey }: AtomicWritableOptions): string | undefined {
  if (typeof idempotencyKey !== 'string' || idempotencyKey === '') return undefined
  const key = `upload:${encodeURIComponent(scope)}:${idempotencyKey}`
  return isValidKey(key) ? key : undefined
}

/**
 * An HTTP/2 request that was cut off emits 'end' too, and pipe() takes that for the end of the body. Node.js sets `aborted`
 * only until the response has ended, but an early response, as after a timeout, is just what makes a client stop sending.
 */
function assertComplete(source: Readable): void {
  const { aborted, stream } = source as Partial<Http2ServerRequest>
  if (aborted) throw abortError(undefined)

  const { respond, writableEnded } = (stream ?? source) as Partial<ServerHttp2Stream>
  if (respond !== undefined && writableEnded)
    throw wrongType('The HTTP/2 request was answered early, so its body may be incomplete. Await the pipeline first.')
}

/** Multipart parsers cut a file at their own limit, and then end it normally. Fastify's default limit equals ours. */
function isCutFile(source: Readable): boolean {
  return !source.readableObjectMode && Reflect.get(source, 'truncated') === true
}

/**
 * Collects its chunks in an AtomicInput, and then passes them to the AtomicAppender. The log knows nothing of this stream
 * until its input has ended, so a stalled or forgotten one affects no other, and needs no timer.
 *
 * Errors wait for the end of the input too. Otherwise pipeline() would destroy the request, and a client that is still
 * sending would not get its answer.
 */
class AtomicWritable extends Writable implements WalAtomicWritable {
  duplicate = false
  firstIndex: number | undefined
  lastIndex: number | undefined
  readonly #appender: AtomicAppender
  readonly #key: string | undefined
  readonly #input: AtomicInput
  readonly #sources: Readable[] = []
  readonly #unsubscribe: () => void

  constructor(appender: AtomicAppender, options: AtomicWritableOptions) {
    super({ objectMode: true, ...failIfAborted(options.signal) })
    this.#appender = appender
    this.#key = entryKey(options)
    this.#input = new AtomicInput(appender.log.encoding, options)
    if (this.#key === undefined)
      this.#input.discard(invalidInput('The idempotency key is missing, invalid or too long.'))

    this.#unsubscribe = destroyOnAbort(this, options.signal)
    checkSources(this, appender.log.encoding, options.input, ONE_GENERATOR)
    this.on('pipe', source => this.#addSource(source))
  }

  /** A parsed body can hold a null, for which a stream would throw. */
  override write(chunk: unknown, encoding?: BufferEncoding | Callback, callback?: Callback): boolean {
    return super.write(chunk ?? undefined, encoding as BufferEncoding, callback)
  }

  override _write(chunk: unknown, encoding: BufferEncoding, callback: Callback): void {
    this.#input.write(chunk, encoding)
    // A discarded input always ends with an error.
    if (this.#input.exceedsReadLimit) this._final(callback)
    else callback()
  }

  override _final(callback: Callback): void {
    settle(keepAliveUntil(this.#store()), callback)
  }

  override _destroy(error: Error | null, callback: Callback): void {
    this.#unsubscribe()
    this.#input.discard(error)
    failUnfinished(this, error, callback)(error)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return disposeWriteStream(this)
  }

  #addSource(source: Readable): void {
    this.#sources.push(source)
    if (source.readableDidRead)
      this.#input.discard(wrongType('Other code has read from the piped stream. After a body parser, pass its result.'))
    if (source.readableObjectMode === false && !this.#input.splitsLines)
      this.#input.discard(wrongType("A retry would cut a byte stream into other chunks. Pass input: 'lines'."))
  }

  async #store(): Promise<void> {
    for (const source of this.#sources) assertComplete(source)
    if (this.#sources.some(isCutFile)) this.#input.discard(inputTooLarge('the bytes allowed for a file'))

    const batch = this.#input.end()
    if (this.#key === undefined) throw batch.refusal

    const { duplicate, firstIndex, lastIndex } = await this.#appender.append(this.#key, batch)
    this.duplicate = duplicate
    this.firstIndex = firstIndex
    this.lastIndex = lastIndex
  }
}

function scopeTooLong(): Error {
  return invalidOption(
    `Option 'scope' of atomicWritable() has more than ${MAX_SCOPE_BYTES} bytes once it is escaped. Pass an id instead of a name.`,
  )
}
