import { EventEmitter } from 'node:events'
import type { Server as HttpServer, IncomingMessage } from 'node:http'
import { createServer as createNetServer, type Server, type Socket } from 'node:net'
import { createServer as createTlsServer } from 'node:tls'
import { COPY_SOURCE } from '../core/capabilities.js'
import type { ReplicaInfo, Wal } from '../core/types.js'
import { checkOptions, integerOf, invalidOption, objectWith, rules, show, wrongType } from '../core/validate.js'
import { ioError } from '../file-system/io-error.js'
import type { CopySource } from '../log/replicas/copy-source.js'
import { emitIsolated } from '../util/emit.js'
import { nextTick } from '../util/timers.js'
import { UPGRADE_PATH, UPGRADE_PROTOCOL } from './address.js'
import { publishServer } from './channels.js'
import { secretBytes } from './proof.js'
import { secretRule } from './secret-rule.js'
import { ServedLog } from './served-log.js'
import { limitAccess, removeSocket } from './socket-file.js'
import type { ServeAddress, ServeOptions, WalServer, WalServerEvents } from './types.js'

const CALL = 'serveWal()'

/** What Node gives a TLS handshake by itself. */
const HANDSHAKE_MAX_MS = 120_000

const serveRules = {
  secret: secretRule,
  clientCertificates: rules.boolean,
  heartbeatMs: rules.duration,
  timeoutMs: rules.duration,
  maxPendingBytes: integerOf(1),
  path: rules.path,
  tls: { must: 'be an object of TLS options', isType: (value: unknown) => typeof value === 'object' && value !== null },
  logger: objectWith('debug', 'info', 'warn', 'error'),
}

/**
 * Serves a log to warm standbys (`standbyWal`): over the connections of a server of yours (`net`, `tls`, or, as an upgrade of HTTP/1.1, `http`
 * and `https`), or of one that it makes, on a Unix socket (a path), a port, or `{ host, port }`. Everything that happens to the log is sent
 * as it happens, as bytes; nothing here waits for a copy but those who ask to (`replicas` of `openWal`, `waitForReplicas`).
 *
 * Closing the log ends the serving. Rejects with WAL_INVALID_OPTION (neither `secret` nor `clientCertificates`, no log that `openWal` has
 * opened), WAL_IO (it cannot listen there); misuse by type is a TypeError.
 */
export async function serveWal(
  wal: Wal<unknown, never>,
  server: Server | HttpServer | ServeAddress,
  options: ServeOptions = {},
): Promise<WalServer> {
  const source = sourceOf(wal)
  checkOptions(CALL, options, serveRules)
  const { secret, clientCertificates = false, heartbeatMs = 1000, timeoutMs = 10_000 } = options
  if (secret === undefined && !clientCertificates)
    throw invalidOption(
      `${CALL} needs the option 'secret', or 'clientCertificates' with a server that asks for certificates: nobody is let in unasked`,
    )
  const serving = new Serving()
  const served = new ServedLog({
    ...{ source, clientCertificates, heartbeatMs, timeoutMs },
    secret: secret === undefined ? undefined : secretBytes(secret),
    maxPendingBytes: options.maxPendingBytes ?? 64 << 20,
    logger: options.logger ?? source.logger,
    emit: (name, ...payload) => {
      publishServer(name, payload[0], source.directory)
      nextTick(() => emitIsolated(serving as EventEmitter, name, payload))
    },
  })
  const door = await openDoor(server, options, (socket, head) => served.accept(socket, head)).catch(error => {
    served.close()
    throw error
  })
  serving.begin(served, door)
  wal.once('close', () => void serving.close())
  return serving
}

function sourceOf(wal: Wal<unknown, never>): CopySource {
  const source = (Object(wal) as { [COPY_SOURCE]?: CopySource })[COPY_SOURCE]
  if (source !== undefined) return source
  throw invalidOption(`Argument 'wal' of ${CALL} must be a log that openWal() has opened, got ${show(wal)}`)
}

class Serving extends EventEmitter<WalServerEvents> implements WalServer {
  #served!: ServedLog
  #door!: Door
  #closing: Promise<void> | undefined

  begin(served: ServedLog, door: Door): void {
    this.#served = served
    this.#door = door
  }

  get address(): string | undefined {
    return this.#door.address()
  }

  replicas(): ReplicaInfo[] {
    return this.#served.replicas()
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    await this.#served.settle()
    this.#served.close()
    await this.#door.close()
    nextTick(() => emitIsolated(this as EventEmitter, 'close', []))
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

/** Where connections come from. */
interface Door {
  address(): string | undefined
  close(): Promise<void>
}

type Accept = (socket: Socket, head?: Buffer) => void

async function openDoor(
  server: Server | HttpServer | ServeAddress,
  options: ServeOptions,
  accept: Accept,
): Promise<Door> {
  if (isServer(server)) {
    if (options.clientCertificates === true && !asksForCertificates(server))
      throw invalidOption(
        `Option 'clientCertificates' of ${CALL} must be false with a server that does no TLS; got true`,
      )
    return attach(server, options, accept)
  }
  if (options.clientCertificates === true && options.tls === undefined)
    throw invalidOption(`Option 'clientCertificates' of ${CALL} needs the option 'tls', or a TLS server; got true`)
  const place = listenOn(server)
  const handshakeTimeout = Math.min(options.timeoutMs ?? 10_000, HANDSHAKE_MAX_MS)
  const tls = options.tls && { requestCert: options.clientCertificates === true, handshakeTimeout, ...options.tls }
  const own = tls === undefined ? createNetServer() : createTlsServer(tls)
  // Node says that a handshake has failed, or takes too long, and leaves the connection open.
  own.on('tlsClientError', (_, socket: Socket) => socket.destroy())
  const door = attach(own, options, accept)
  await listen(own, place)
  return {
    address: door.address,
    close: async () => {
      // The server ends once every connection has: one that is only now being made is still to be taken, and hung up on.
      await new Promise<void>(resolve => {
        own.close(() => resolve())
      })
      await door.close()
    },
  }
}

function isServer(value: unknown): value is Server | HttpServer {
  return typeof value === 'object' && value !== null && typeof (value as Server).on === 'function' && 'listen' in value
}

function asksForCertificates(server: object): boolean {
  return typeof (server as { setSecureContext?: unknown }).setSecureContext === 'function'
}

function listenOn(address: unknown): { path: string } | { host: string; port: number } {
  if (typeof address === 'string' && address !== '') return { path: address.replace(/^unix:(\/\/)?/, '') }
  if (typeof address === 'number') return { host: 'localhost', port: address }
  const { host = 'localhost', port } = Object(address) as { host?: string; port?: number }
  if (typeof port === 'number') return { host, port }
  const message = `Argument 'server' of ${CALL} must be a server, a path of a Unix socket, a port, or { host, port }; got ${show(address)}`
  throw wrongType(message)
}

async function listen(server: Server, place: { path: string } | { host: string; port: number }): Promise<void> {
  const text = 'path' in place ? place.path : `${place.host}:${place.port}`
  try {
    if ('path' in place) await removeSocket(place.path)
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject)
      server.listen(place, () => {
        server.off('error', reject)
        resolve()
      })
    })
    if ('path' in place) await limitAccess(place.path)
  } catch (error) {
    server.close()
    throw ioError('listening on', text, error)
  }
}

function attach(server: Server | HttpServer, { path = UPGRADE_PATH }: ServeOptions, accept: Accept): Door {
  const emitter = server as EventEmitter
  const isHttp = emitter.listenerCount('request') > 0 || 'maxHeadersCount' in server
  const onUpgrade = (request: IncomingMessage, socket: Socket, head: Buffer) => {
    if (request.headers.upgrade?.toLowerCase() !== UPGRADE_PROTOCOL) return
    if (new URL(request.url ?? '/', 'http://localhost').pathname !== path) return void refuseUpgrade(socket)
    socket.write(`HTTP/1.1 101 Switching Protocols\r\nUpgrade: ${UPGRADE_PROTOCOL}\r\nConnection: Upgrade\r\n\r\n`)
    accept(socket, head)
  }
  const onConnection = (socket: Socket) => accept(socket)
  const event = isHttp ? 'upgrade' : asksForCertificates(server) ? 'secureConnection' : 'connection'
  const listener = isHttp ? onUpgrade : onConnection
  emitter.on(event, listener)
  return {
    address: () => addressOf(server as Server),
    close: async () => void emitter.off(event, listener),
  }
}

function refuseUpgrade(socket: Socket): void {
  socket.end('HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Length: 0\r\n\r\n')
}

function addressOf(server: Server): string | undefined {
  const address = server.address()
  if (address === null || typeof address === 'string') return address ?? undefined
  return address.family === 'IPv6' ? `[${address.address}]:${address.port}` : `${address.address}:${address.port}`
}
