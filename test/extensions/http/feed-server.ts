import { once } from 'node:events'
import { rmSync } from 'node:fs'
import http, { type IncomingMessage, type ServerResponse } from 'node:http'
import http2 from 'node:http2'
import type { AddressInfo } from 'node:net'
import type { Readable } from 'node:stream'
import { expect, vi } from 'vitest'
import { sendEvents } from '../../../src/extensions/http/index.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { followWal, json, openWal, type ReadableWal, type Wal } from '../../../src/index.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

export type Kind = 'writer' | 'follower' | 'shared log'
export type Protocol = 'HTTP/1.1' | 'HTTP/2'
type Headers = Record<string, string>
type RequestOptions = { method?: string; reads?: boolean }

export async function until(condition: () => unknown): Promise<void> {
  await vi.waitUntil(condition, { interval: 2, timeout: 20_000 })
}

/** One request, and what has arrived for it. */
class Client {
  status: number | undefined
  headers: object | undefined
  text = ''
  isOver = false
  isBroken = false
  readonly leave: () => void
  #body: Readable | undefined

  constructor(target: number | http2.ClientHttp2Session, headers: Headers, options: RequestOptions) {
    const { method = 'GET', reads = true } = options
    const take = (body: Readable) => {
      this.#body = body.on('error', () => (this.isBroken = true)).on('close', () => (this.isOver = true))
      if (reads) this.read()
    }
    if (typeof target === 'number') {
      const request = http.request({ port: target, host: '127.0.0.1', method, headers, agent: false }).end()
      request.on('error', () => (this.isOver = this.isBroken = true))
      request.on('response', response => {
        Object.assign(this, { status: response.statusCode, headers: response.headers })
        take(response)
      })
      this.leave = () => request.destroy()
    } else {
      const stream = target.request({ ':method': method, ...headers })
      stream.on('response', received => Object.assign(this, { status: received[':status'], headers: received }))
      take(stream)
      this.leave = () => stream.close(http2.constants.NGHTTP2_CANCEL)
    }
  }

  read(): void {
    this.#body!.setEncoding('utf8').on('data', text => (this.text += text))
  }

  /** The ids of the entries, without those of `position` events. */
  ids(): string[] {
    return Array.from(this.text.matchAll(/^id: (.+)\n\n/gm), match => match[1]!)
  }
}

/**
 * Serves a log with the entries 1, 2 and 3 of the key `a`. A shared log is not the owner. Disposing of the result
 * disconnects the clients, and requires that every call has resolved and every feed is destroyed.
 */
export async function serveFeed(kind: Kind, protocol: Protocol) {
  const directory = tempDirectory('feed')
  const logged: string[] = []
  const record = (level: string) => (_: object, message?: string) => void logged.push(`${level}: ${message}`)
  const logger = { debug() {}, info() {}, warn: record('warn'), error: record('error') }
  const options = { encoding: json(), logger }
  const open = kind === 'shared log' ? shareWal : (openWal as unknown as typeof shareWal)
  // A slow fsync of a busy machine would be logged.
  const writer = (await open(directory, { ...options, slowSyncMs: 600_000 })) as unknown as Wal<unknown>
  await writer.appendBatch([1, 2, 3], { key: 'a' })
  const shared = kind === 'shared log' ? await shareWal(directory, { ...options, slowSyncMs: 600_000 }) : undefined
  const log = shared ?? (kind === 'follower' ? await followWal(directory, options) : writer)

  // Not every kind of log counts its cursors.
  const feeds: Readable[] = []
  const readable = log.readable.bind(log) as (options: unknown) => Readable
  Object.assign(log, { readable: (options: unknown) => feeds[feeds.push(readable(options)) - 1] })

  async function handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    t.started++
    t.pending++
    t.response = response
    await t.before(request, response)
    await sendEvents(log as ReadableWal<unknown>, request, response, t.options as never).catch(error =>
      t.rejections.push(error),
    )
    t.pending--
  }
  const server = protocol === 'HTTP/2' ? http2.createServer(handle as never) : http.createServer(handle)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address() as AddressInfo
  const session = protocol === 'HTTP/2' ? http2.connect(`http://127.0.0.1:${port}`).on('error', () => {}) : undefined
  const clients: Client[] = []

  const t = {
    writer,
    log,
    server,
    session,
    port,
    feeds,
    logged,
    rejections: [] as unknown[],
    /** The options of the next calls. */
    options: {} as unknown,
    /** Runs before each call. */
    before: (_request: IncomingMessage, _response: ServerResponse): unknown => undefined,
    /** The latest response. */
    response: undefined as unknown as ServerResponse,
    started: 0,
    pending: 0,

    open(headers: Headers = {}, requestOptions: RequestOptions = {}): Client {
      clients.push(new Client(session ?? port, headers, requestOptions))
      return clients.at(-1)!
    },
    /** Waits for the end of the response. */
    async get(headers?: Headers, requestOptions?: RequestOptions): Promise<Client> {
      const client = t.open(headers, requestOptions)
      await until(() => client.isOver)
      return client
    },
    /** Waits for that many entries. */
    async receive(count: number, headers?: Headers): Promise<Client> {
      const client = t.open(headers)
      await until(() => client.ids().length >= count)
      return client
    },
    /** Appends more than the buffers of a connection hold. */
    fill: () => writer.appendBatch(Array(1500).fill('x'.repeat(10_000))),
    appendToLog: (data: number) => shared!.append(data),
    idle: (): Promise<void> => until(() => t.pending === 0 && feeds.every(feed => feed.destroyed)),

    async [Symbol.asyncDispose](): Promise<void> {
      for (const client of clients) client.leave()
      try {
        await t.idle()
        expect(t.rejections).toEqual([])
      } finally {
        session?.destroy()
        server.close()
        await log.close()
        await writer.close()
        rmSync(directory, { recursive: true, force: true, maxRetries: 5 })
      }
    },
  }
  return t
}
