import { EventEmitter } from 'node:events'
import http from 'node:http'
import { Readable } from 'node:stream'
import { SECOND } from '../time.js'
import type { Reply } from './sink.js'

export interface Request {
  readonly options: http.RequestOptions
  readonly body: Buffer
  /** Aborted when the client destroys the request. */
  readonly signal: AbortSignal
}

/** A way to fail without an error status. See `ConsumerPlan.failures`. */
export type Disguise = 'in-body' | 'broken' | 'early-200'

export type Answer = Reply & { disguise?: Disguise | undefined }

type Server = (request: Request) => Promise<Answer>

/** Answers every later `http.request()` with `server`, without sockets. */
export function serveHttp(server: Server): void {
  const request = (options: http.RequestOptions) => new ClientRequest(server, options)
  Object.assign(http, { request })
}

/** A rate limiter gives seconds. Other servers give a date, by a clock that disagrees with that of the client. */
function retryAfter(delayMs: number, status: number): Record<string, string> {
  if (status === 429) return { 'retry-after': String(delayMs / SECOND) }
  return { date: new Date(1e12).toUTCString(), 'retry-after': new Date(1e12 + delayMs).toUTCString() }
}

/** The part of `http.ClientRequest` that the product uses. */
class ClientRequest extends EventEmitter implements Request {
  readonly options: http.RequestOptions
  body: Buffer = Buffer.alloc(0)
  readonly #server: Server
  #controller: AbortController | undefined
  #onWritten: ((error?: Error) => void) | undefined

  constructor(server: Server, options: http.RequestOptions) {
    super()
    this.#server = server
    this.options = options
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal
  }

  write(body: Buffer, done: (error?: Error) => void): void {
    this.body = body
    this.#onWritten = done
  }

  async end(): Promise<void> {
    const { status, retryAfterMs, disguise } = await this.#server(this)
    if (status === 0) return

    if (disguise === 'broken' || disguise === 'early-200') {
      if (disguise === 'early-200') this.#respond(200, {})
      const error = Object.assign(new Error(`write EPIPE instead of ${status}`), { code: 'EPIPE' })
      this.#onWritten!(error)
      this.emit('error', error)
    } else {
      this.#onWritten!()
      if (disguise === 'in-body') this.#respond(200, {}, JSON.stringify({ status }))
      else this.#respond(status, retryAfterMs === undefined ? {} : retryAfter(retryAfterMs, status))
    }
    this.emit('close')
  }

  #respond(statusCode: number, headers: object, body?: string): void {
    const response = new Readable({ read() {} })
    if (body !== undefined) response.push(body)
    response.push(null)
    this.emit('response', Object.assign(response, { statusCode, headers }))
  }

  destroy(): void {
    this.#controller?.abort()
    this.emit('close')
  }
}
