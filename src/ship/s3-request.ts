import type { AwsV4Signer } from 'aws4fetch'
import type { Logger } from '../core/types.js'
import type { Clock } from '../util/clock.js'
import { sha256 } from './object-encoding.js'
import { concernsCredentials, failureOf, isSkewed, readFailure, type S3Failure } from './s3-answers.js'
import { StoreError } from './store-error.js'

/** Who may. */
export interface S3Credentials {
  accessKeyId: string
  secretAccessKey: string
  /** Of credentials that expire. */
  sessionToken?: string
}

export type CredentialsSource = S3Credentials | (() => S3Credentials | Promise<S3Credentials>)

export interface S3RequestConfig {
  clock: Clock
  region: string
  credentials: CredentialsSource
  logger: Logger | undefined
  fetch: typeof fetch
}

export interface S3Request {
  method: 'GET' | 'PUT' | 'DELETE'
  url: string
  headers?: Record<string, string>
  body?: Uint8Array
  signal: AbortSignal | undefined
  /** For messages. */
  doing: string
}

export interface S3Answer {
  status: number
  headers: Headers
  body: Buffer
}

/** Statuses that a caller of one call or another knows what to do with. */
const EXPECTED = new Set([200, 201, 204, 206, 304, 412])

/**
 * Sends signed requests, each once: what may be done again is for the archive to say. Only two things are mended here, once for each
 * request, because a request that they concern was not done: other credentials, and another time.
 */
export class S3Requests {
  readonly #config: S3RequestConfig
  readonly #signingKeys = new Map<string, ArrayBuffer>()
  #credentials: Promise<S3Credentials> | undefined
  /** What the store's clock is ahead of this one, in milliseconds. */
  #skewMs = 0

  constructor(config: S3RequestConfig) {
    this.#config = config
  }

  /** Answers with a success, 304, 412, or 404 `NoSuchKey`. Rejects with a StoreError for every other answer and for none. */
  async send(request: S3Request): Promise<S3Answer> {
    let mended = new Set<string>()
    for (;;) {
      const answer = await this.#once(request)
      if (EXPECTED.has(answer.status)) return answer
      const failure = readFailure(answer.status, answer.body.toString('utf8'))
      if (answer.status === 404 && failure.code === 'NoSuchKey') return answer
      const cure = this.#cureFor(failure, answer)
      if (cure === undefined || mended.has(cure)) throw failureOf(request.doing, failure)
      mended = mended.add(cure)
    }
  }

  #cureFor(failure: S3Failure, { headers }: S3Answer): string | undefined {
    if (isSkewed(failure.code)) return this.#correctClock(headers.get('date'))
    if (!concernsCredentials(failure) || typeof this.#config.credentials !== 'function') return undefined
    this.#credentials = undefined
    return 'credentials'
  }

  #correctClock(date: string | null): string | undefined {
    const theirs = date === null ? Number.NaN : Date.parse(date)
    if (Number.isNaN(theirs)) return undefined
    this.#skewMs = theirs - this.#config.clock.now()
    this.#config.logger?.warn(
      { skewMs: this.#skewMs },
      'the clocks of the store and of this machine differ; requests are signed with its time',
    )
    return 'clock'
  }

  async #once({ method, url, headers, body, signal, doing }: S3Request): Promise<S3Answer> {
    const digest = await sha256(body ?? EMPTY)
    const checksum: Record<string, string> =
      body === undefined ? {} : { 'x-amz-checksum-sha256': Buffer.from(digest, 'hex').toString('base64') }
    const signed = await this.#sign(method, url, { ...headers, ...checksum, 'x-amz-content-sha256': digest })
    try {
      const answer = await this.#config.fetch(url, {
        method,
        headers: signed,
        redirect: 'manual',
        ...(body === undefined ? {} : sendable(body, signed)),
        ...(signal === undefined ? {} : { signal }),
      })
      return { status: answer.status, headers: answer.headers, body: await bodyOf(answer) }
    } catch (error) {
      if (signal?.aborted) throw signal.reason
      const cause = (error as Error).cause instanceof Error ? `: ${((error as Error).cause as Error).message}` : ''
      throw new StoreError('unknown', `There was no answer (${(error as Error).message}${cause}) while ${doing}.`, {
        cause: error,
      })
    }
  }

  async #sign(method: string, url: string, headers: Record<string, string>): Promise<Headers> {
    const Signer = await loadSigner()
    const datetime = new Date(this.#config.clock.now() + this.#skewMs).toISOString().replace(/[:-]|\.\d{3}/g, '')
    const { accessKeyId, secretAccessKey, sessionToken } = await this.#credentialsNow()
    const signer = new Signer({
      method,
      url,
      headers,
      accessKeyId,
      secretAccessKey,
      ...(sessionToken === undefined ? {} : { sessionToken }),
      service: 's3',
      region: this.#config.region,
      cache: this.#signingKeys,
      datetime,
    })
    return (await signer.sign()).headers
  }

  async #credentialsNow(): Promise<S3Credentials> {
    const { credentials } = this.#config
    if (typeof credentials !== 'function') return credentials
    this.#credentials ??= Promise.resolve(credentials())
    try {
      return await this.#credentials
    } catch (cause) {
      this.#credentials = undefined
      throw new StoreError(
        'unknown',
        `The function that gives the credentials failed: ${(cause as Error)?.message ?? cause}.`,
        { cause },
      )
    }
  }
}

/**
 * A body as `fetch` takes it. Bytes it copies twice, which takes longer than sending them to somebody nearby; a stream that has them all in
 * one piece it passes on. Deno would send that without the length that stores ask for.
 */
function sendable(body: Uint8Array, headers: Headers): RequestInit {
  const bytes = body as Uint8Array<ArrayBuffer>
  if ('deno' in process.versions) return { body: bytes }
  headers.set('content-length', String(bytes.length))
  const stream = new ReadableStream({
    start(controller) {
      controller.enqueue(bytes)
      controller.close()
    },
  })
  return { body: stream, duplex: 'half' } as RequestInit
}

const EMPTY = new Uint8Array(0)
/** Room for a body is made before it comes, unless an answer announces more than any object may have. */
const ANNOUNCED_MAX_BYTES = 2 ** 31

/** All of a body, each piece copied once: `arrayBuffer()` gathers them first, which takes longer than fetching them from nearby. */
async function bodyOf(answer: Response): Promise<Buffer> {
  const announced = Number(answer.headers.get('content-length') ?? Number.NaN)
  const isPlain = !answer.headers.has('content-encoding') && announced < ANNOUNCED_MAX_BYTES
  if (answer.body === null || !isPlain) return Buffer.from(await answer.arrayBuffer())
  const bytes = Buffer.allocUnsafeSlow(announced)
  let length = 0
  for await (const piece of answer.body) {
    if (length + piece.length > announced) throw new Error(`more than the ${announced} bytes that were announced`)
    bytes.set(piece, length)
    length += piece.length
  }
  return bytes.subarray(0, length)
}

/** An optional peer: whoever ships to a directory does not need it. Asking again would not install it, so the archive is told what it is. */
async function loadSigner(): Promise<typeof AwsV4Signer> {
  try {
    return (await import('aws4fetch')).AwsV4Signer
  } catch (cause) {
    const message = 's3() signs its requests with the package aws4fetch, which is not installed: npm install aws4fetch.'
    throw new StoreError('unsupported', message, { cause })
  }
}
