import { request as httpRequest } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { connect as netConnect, type Socket } from 'node:net'
import { type ConnectionOptions, connect as tlsConnect } from 'node:tls'
import { invalidOption, show } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'

/** Where a writer can be reached, as `standbyWal` takes it. */
export type StandbyAddress = string | URL | number | { host?: string; port: number } | { path: string }

/** How a connection is made. */
export type Target =
  | { kind: 'socket'; host: string; port: number; tls: boolean }
  | { kind: 'unix'; path: string }
  | { kind: 'http'; host: string; port: number; path: string; tls: boolean }

/** What an HTTP/1.1 connection is turned into. */
export const UPGRADE_PROTOCOL = 'walrus-standby'
export const UPGRADE_PATH = '/walrus-standby'

/**
 * What an address means: `host:port` and `tcp://host:port`, `tls://host:port`, `http://host:port/path` and `https://...`,
 * `unix:/path` and every path, a port of this machine, or an object with them. Throws WAL_INVALID_OPTION.
 */
export function parseAddress(call: string, address: StandbyAddress, wantsTls: boolean): Target {
  if (typeof address === 'number') return socketAt('localhost', address, wantsTls)
  if (address instanceof URL) return parseUrl(call, address, wantsTls)
  if (typeof address === 'string') return parseText(call, address, wantsTls)
  if (typeof address === 'object' && address !== null && 'path' in address) return { kind: 'unix', path: address.path }
  if (typeof address === 'object' && address !== null && 'port' in address)
    return socketAt(address.host ?? 'localhost', address.port, wantsTls)
  throw badAddress(call, address)
}

function parseText(call: string, text: string, wantsTls: boolean): Target {
  if (text.startsWith('unix:')) return { kind: 'unix', path: text.replace(/^unix:(\/\/)?/, '') }
  if (/^(tcp|tls|http|https):\/\//.test(text) && URL.canParse(text)) return parseUrl(call, new URL(text), wantsTls)
  const match = /^(?:\[([0-9a-fA-F:]+)\]|([^/\\:[\]]+)):(\d{1,5})$/.exec(text)
  if (match !== null) return socketAt(match[1] ?? match[2]!, Number(match[3]), wantsTls)
  if (/[/\\]/.test(text) && !text.includes('://')) return { kind: 'unix', path: text }
  throw badAddress(call, text)
}

function parseUrl(call: string, url: URL, wantsTls: boolean): Target {
  const host = url.hostname.replace(/^\[|\]$/g, '')
  const { protocol, port, pathname } = url
  if (protocol === 'http:' || protocol === 'https:') {
    const tls = protocol === 'https:'
    const path = pathname === '/' || pathname === '' ? UPGRADE_PATH : pathname
    return { kind: 'http', host, port: port === '' ? (tls ? 443 : 80) : Number(port), path, tls }
  }
  if ((protocol === 'tcp:' || protocol === 'tls:') && port !== '')
    return socketAt(host, Number(port), wantsTls || protocol === 'tls:')
  throw badAddress(call, url.href)
}

function socketAt(host: string, port: number, tls: boolean): Target {
  return { kind: 'socket', host, port, tls }
}

function badAddress(call: string, address: unknown) {
  return invalidOption(
    `Argument 'address' of ${call} must be 'host:port', 'tls://host:port', 'http(s)://host:port', a path of a Unix socket, or an object with host and port, or path; got ${show(address)}`,
  )
}

/** An address as it stands in messages. */
export function addressText(target: Target): string {
  if (target.kind === 'unix') return target.path
  const scheme = target.kind === 'http' ? (target.tls ? 'https' : 'http') : target.tls ? 'tls' : 'tcp'
  return `${scheme}://${target.host}:${target.port}${target.kind === 'http' ? target.path : ''}`
}

export interface ConnectParts {
  clock: Clock
  tls: ConnectionOptions | undefined
  timeoutMs: number
  /** Gives the attempt up. */
  signal?: AbortSignal
}

/** A connection that is made, or is refused, within the time. Rejects with what the system says, or the reason of the signal. */
export function connectTo(
  target: Target,
  { clock, tls, timeoutMs, signal }: ConnectParts,
): Promise<{ socket: Socket; head: Buffer }> {
  if (signal?.aborted) return Promise.reject(signal.reason)
  return new Promise((resolve, reject) => {
    const attempt = target.kind === 'http' ? upgrade(target, tls) : open(target, tls)
    const giveUp = (error: unknown) => {
      forget()
      attempt.abandon()
      reject(error)
    }
    const cancel = clock.setTimer(() => giveUp(new Error(`no answer within ${timeoutMs} ms`)), timeoutMs)
    const heed = signal === undefined ? () => {} : onAbort(signal, giveUp)
    const forget = () => {
      cancel()
      heed()
    }
    attempt.opened.then(opened => {
      forget()
      resolve(opened)
    }, giveUp)
  })
}

interface Attempt {
  opened: Promise<{ socket: Socket; head: Buffer }>
  abandon(): void
}

function open(target: Exclude<Target, { kind: 'http' }>, tls: ConnectionOptions | undefined): Attempt {
  const isTls = target.kind === 'socket' && target.tls
  const place = target.kind === 'unix' ? { path: target.path } : { host: target.host, port: target.port }
  const socket = isTls ? tlsConnect({ ...serverNameOf(target.host), ...place, ...tls }) : netConnect(place)
  const opened = new Promise<{ socket: Socket; head: Buffer }>((resolve, reject) => {
    socket.once('error', reject)
    socket.once(isTls ? 'secureConnect' : 'connect', () => {
      socket.off('error', reject)
      resolve({ socket, head: Buffer.alloc(0) })
    })
  })
  return { opened, abandon: () => socket.destroy() }
}

/** A name that certificates can be for; an address of numbers is none. */
function serverNameOf(host: string): { servername?: string } {
  return /^[\d.]+$|:/.test(host) ? {} : { servername: host }
}

function upgrade(target: Extract<Target, { kind: 'http' }>, tls: ConnectionOptions | undefined): Attempt {
  const { host, port, path } = target
  const headers = { Connection: 'Upgrade', Upgrade: UPGRADE_PROTOCOL }
  const options = { host, port, path, headers, agent: false as const }
  const request = target.tls ? httpsRequest({ ...options, ...tls } as object) : httpRequest(options)
  const opened = new Promise<{ socket: Socket; head: Buffer }>((resolve, reject) => {
    request.once('error', reject)
    request.once('response', response => {
      reject(new Error(`the HTTP server answered ${response.statusCode} and did not switch to ${UPGRADE_PROTOCOL}`))
      response.resume()
    })
    request.once('upgrade', (_, socket, head) => resolve({ socket, head }))
    request.end()
  })
  return { opened, abandon: () => request.destroy() }
}
