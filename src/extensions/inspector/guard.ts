import { createHash, timingSafeEqual } from 'node:crypto'
import { ASSETS } from './assets.js'
import { HttpError, type HttpRequest } from './http.js'
import type { InspectorOptions } from './options.js'

const LOOPBACK_HOSTS = ['localhost', '127.0.0.1', '[::1]']
/** The page sends its token in this header. It also prevents CSRF: other sites cannot set it without a CORS preflight. */
const PAGE_HEADER = 'x-walrus-inspector'

/** Checks the client address, Host header, token and origin of each request. */
export class Guard {
  readonly #token: string | undefined
  readonly #hosts: ReadonlySet<string>
  readonly #remote: boolean

  constructor(token: string | undefined, { hosts = [], remote = false }: InspectorOptions) {
    this.#token = token
    this.#hosts = new Set([...LOOPBACK_HOSTS, ...hosts.map(host => host.toLowerCase())])
    this.#remote = remote
  }

  /** @throws HttpError with status 401 or 403. */
  authorize(request: HttpRequest): void {
    const { remoteAddress } = request
    if (!this.#remote && remoteAddress !== undefined && !isLoopback(remoteAddress))
      throw new HttpError(
        403,
        'The inspector accepts only loopback connections. Set the remote option to allow others.',
      )
    this.#checkHost(request)
    // The page's files are the same for every log, and a browser has no token to send when it reloads them.
    const isPage = ASSETS.has(request.path)
    if (!isPage && !this.#hasToken(request))
      throw new HttpError(401, 'Missing or invalid token. Open the URL with the token that was printed at the start.')
    if (request.method !== 'GET' && request.method !== 'HEAD') this.#checkOrigin(request)
  }

  #checkHost(request: HttpRequest): void {
    const host = request.header('host') ?? ''
    if (this.#hosts.has(withoutPort(host))) return
    throw new HttpError(403, `Host '${host}' is not allowed. Add it to the hosts option (--allow-host).`)
  }

  #hasToken(request: HttpRequest): boolean {
    const token = this.#token
    if (token === undefined) return true
    const { query } = request
    const bearer = /^Bearer (.*)$/i.exec(request.header('authorization') ?? '')?.[1]
    return [query.get('token'), bearer, request.header(PAGE_HEADER)].some(
      candidate => candidate != null && constantTimeEqual(candidate, token),
    )
  }

  #checkOrigin(request: HttpRequest): void {
    const origin = request.header('origin')
    const isSameOrigin = origin === undefined || origin.replace(/^https?:\/\//, '') === request.header('host')
    if (request.header(PAGE_HEADER) === undefined || !isSameOrigin)
      throw new HttpError(403, `This request must come from the same origin and include the ${PAGE_HEADER} header.`)
  }
}

function withoutPort(host: string): string {
  return host.toLowerCase().replace(/:\d+$/, '')
}

function isLoopback(address: string): boolean {
  return address === '::1' || /^(::ffff:)?127\.\d+\.\d+\.\d+$/.test(address)
}

/** Compares digests because timingSafeEqual() requires inputs of equal length. */
function constantTimeEqual(candidate: string, token: string): boolean {
  return timingSafeEqual(digest(candidate), digest(token))
}

function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest()
}
