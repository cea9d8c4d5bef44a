import http, { type IncomingMessage } from 'node:http'
import https from 'node:https'
import querystring from 'node:querystring'
import { invalidOption, wrongType } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import { builtin, types } from '../util/builtins.js'

/*
 * Requests use node:http instead of fetch(), whose connections cannot be unreferenced for `ref: false`, and whose errors
 * quote an invalid URL or header with its credentials. No error in this file shows the value of either.
 */

export interface Request {
  url: URL
  /** The names are in lower case. */
  headers: Record<string, string>
  /** Not compressed. */
  body: Buffer
}

export function parseUrl(value: string | URL): URL {
  const url = URL.canParse(value as string) ? new URL(value) : undefined
  if (url?.protocol === 'http:' || url?.protocol === 'https:') return url
  throw invalidOption("Option 'url' must be or return an absolute URL that starts with http:// or https://")
}

/** Validates the headers, and adds the default ones and the credentials of `url`. */
export function parseHeaders(fields: object, url?: URL): Record<string, string> {
  if (typeof fields !== 'object' || fields === null)
    throw wrongType("Option 'headers' must be or return an object of strings")

  // node:http sends no user agent, and many web application firewalls refuse such requests.
  const headers: Record<string, string> = { 'content-type': 'application/x-ndjson', 'user-agent': 'walrus-wal' }
  if (url?.username || url?.password) {
    const credentials = querystring.unescape(`${url.username}:${url.password}`)
    headers['authorization'] = `Basic ${Buffer.from(credentials).toString('base64')}`
  }

  const pairs = Symbol.iterator in fields ? (fields as Iterable<[string, unknown]>) : Object.entries(fields)
  for (const [name, value] of pairs) {
    if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name)) throw invalidOption("Option 'headers' has an invalid header name")
    // As in fetch(), surrounding whitespace is removed. A token that was read from a file often ends with a newline.
    const text = typeof value === 'string' || typeof value === 'number' ? String(value).trim() : undefined
    if (text === undefined || /[^\t\x20-\x7e\x80-\xff]/.test(text))
      throw invalidOption(`Header '${name}' must be a string of Latin-1 characters without line breaks`)
    headers[name.toLowerCase()] = text
  }
  return headers
}

export function toBytes(body: string | Uint8Array): Buffer {
  if (typeof body === 'string') return Buffer.from(body)
  if (types.isUint8Array(body)) return Buffer.from(body.buffer, body.byteOffset, body.byteLength)
  throw wrongType(`Option 'body' must return a string or a Uint8Array, got a value of type ${typeof body}`)
}

/** Resolves with the response once its headers have arrived. The caller must read or discard its body. */
export async function post(
  { url, headers, body }: Request,
  { compression, ref, signal }: { compression: 'none' | 'gzip' | undefined; ref: boolean; signal: AbortSignal },
): Promise<IncomingMessage> {
  const isCompressed = compression === 'gzip'
  const content = isCompressed ? await builtin('util').promisify(builtin('zlib').gzip)(body) : body
  signal.throwIfAborted()

  // The credentials of the URL are in the headers already.
  const target = `${url.origin}${url.pathname}${url.search}`
  const request = (url.protocol === 'https:' ? https : http).request(target, {
    method: 'POST',
    headers: { ...headers, ...(isCompressed && { 'content-encoding': 'gzip' }), 'content-length': content.length },
  })
  // Concurrent requests can share one signal, and a listener for each would cause a MaxListenersExceededWarning.
  const unsubscribe = onAbort(signal, () => request.destroy())
  request.on('close', unsubscribe)
  if (!ref) request.on('socket', socket => socket.unref())

  return new Promise((resolve, reject) => {
    let response: IncomingMessage | undefined
    let isSent = false
    // A server can answer before it has read the request. An error is final then, but a 2xx confirms nothing yet.
    const resolveIfAnswered = () => {
      if (response !== undefined && (isSent || response.statusCode! > 299)) resolve(response)
    }

    request.on('response', received => {
      response = received
      // A server that has refused the request may never read the rest, which would hold the socket and the body.
      received.on('close', () => {
        if (!isSent) request.destroy()
      })
      resolveIfAnswered()
    })
    request.on('error', error => reject(networkError(url, error)))
    request.on('close', () => reject(networkError(url, new Error('The connection was closed during the request'))))
    request.write(content, error => {
      // Node.js 20 reports no error for a write that ended because the socket was destroyed.
      isSent = !error && !request.socket?.destroyed
      resolveIfAnswered()
    })
    request.end()
  })
}

function networkError(url: URL, cause: Error & { code?: string; rawPacket?: unknown }): Error {
  // A parse error holds the bytes that the server sent, which can be an echo of the request.
  delete cause.rawPacket
  // If a host has several addresses, the error is an AggregateError with a code and no message.
  const error = new Error(`POST to ${url.origin} failed: ${cause.message || cause.code}`, { cause })
  return Object.assign(error, cause.code !== undefined && { code: cause.code })
}
