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

type Server = (request: Request) => Promise<Reply>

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

  constructor(server: Server, options: http.RequestOptions) {
    super()
    this.#server = server
    this.options = options
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal
  }

  write(body: Buffer, done: () => void): void {
    this.body = body
    done()
  }

  async end(): Promise<void> {
    const { status, retryAfterMs } = await this.#server(this)
    if (status === 0) return

    const headers = retryAfterMs === undefined ? {} : retryAfter(retryAfterMs, status)
    const response = new Readable({ read: () => response.push(null) })
    this.emit('response', Object.assign(response, { statusCode: status, headers }))
    this.emit('close')
  }

  destroy(): void {
    this.#controller?.abort()
    this.emit('close')
  }
}
