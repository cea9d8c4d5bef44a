// One request of an EventSource to sendEvents(), without sockets.
import { Writable } from 'node:stream'
import { type SendEventsOptions, sendEvents } from '../../../../src/extensions/http/index.js'
import type { ReadableWal } from '../../../../src/index.js'

export interface FeedClient {
  lastEventId: string | undefined
  /** The connection breaks after this many characters, which can be in the middle of an event. */
  breaksAfter: number
  /** Called for each complete event. `data` is undefined unless it is an entry. */
  onEvent(id: string | undefined, data: string | undefined): void
  /** The client reads on when this resolves. */
  pause(): Promise<void> | undefined
}

/** Resolves with the status, or with undefined if there was none. */
export async function requestFeed<T>(wal: ReadableWal<T>, options: SendEventsOptions<T>, client: FeedClient) {
  const response = new FeedResponse(client)
  const headers = { accept: 'text/event-stream', 'last-event-id': client.lastEventId }
  await sendEvents(wal, { method: 'GET', headers, socket: response } as never, response as never, options)
  return response.status
}

/** The part of `http.ServerResponse` that the product uses. */
class FeedResponse extends Writable {
  status: number | undefined
  readonly #client: FeedClient
  #received = 0
  #incomplete = ''

  constructor(client: FeedClient) {
    super({ highWaterMark: 1024 })
    this.#client = client
  }

  get headersSent(): boolean {
    return this.status !== undefined
  }

  writeHead(status: number): void {
    this.status = status
  }

  flushHeaders(): void {}

  override async _write(chunk: Buffer, _: string, done: () => void): Promise<void> {
    const client = this.#client
    const text = String(chunk).slice(0, client.breaksAfter - this.#received)
    this.#received += text.length
    const events = (this.#incomplete + text).split('\n\n')
    this.#incomplete = events.pop()!
    for (const event of events)
      client.onEvent(
        /^id: (.*)/m.exec(event)?.[1],
        /^event: /m.test(event) ? undefined : /^data: (.*)/m.exec(event)![1],
      )

    if (this.#received >= client.breaksAfter) return void this.destroy()
    await client.pause()
    done()
  }
}
