import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Msg, type NatsConnection, TimeoutError } from '@nats-io/nats-core'
import { onTestFinished } from 'vitest'
import type { NatsServer } from './server.js'

function override(connection: NatsConnection, methods: Partial<NatsConnection>): NatsConnection {
  return new Proxy(connection, {
    get(target, key) {
      const value: unknown = Reflect.get(Object.hasOwn(methods, key) ? methods : target, key)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
}

/** Routes every request through `handler`, which can delay, drop or replace it. */
export function intercept(
  connection: NatsConnection,
  handler: (subject: string, send: () => Promise<Msg>, payload: unknown) => Promise<Msg>,
): NatsConnection {
  return override(connection, { request: (...args) => handler(args[0], () => connection.request(...args), args[1]) })
}

/** A connection whose server claims to have another version. */
export function withServerVersion(connection: NatsConnection, version: string): NatsConnection {
  return override(connection, { info: { ...connection.info!, version } })
}

/** A connection whose server claims to be in a cluster. It calls `reconnect` instead of reconnecting. */
export function asClusterMember(connection: NatsConnection, reconnect: () => Promise<void>): NatsConnection {
  return override(connection, { info: { ...connection.info!, cluster: 'cluster' }, reconnect })
}

/** Drops all direct gets, like a frozen replica, and counts them. */
export function withoutDirectGets(connection: NatsConnection) {
  const dropped = { count: 0 }
  const drop = (subject: string) => subject.includes('.DIRECT.GET.') && ++dropped.count > 0
  const overridden = override(connection, {
    publish: (...args) => void (drop(args[0]) || connection.publish(...args)),
    request: (...args) =>
      drop(args[0])
        ? sleep(args[2]?.timeout).then(() => Promise.reject(new TimeoutError()))
        : connection.request(...args),
  })
  return { connection: overridden, dropped }
}

/** A connection that never receives the writer's announcements. */
export function withoutAnnouncements(connection: NatsConnection): NatsConnection {
  return override(connection, {
    subscribe: (subject, options) => connection.subscribe(subject.replace('.tip', '.unused'), options),
  })
}

/** A connection that is not notified of checkpoints, as in another account. */
export function withoutCheckpointUpdates(connection: NatsConnection): NatsConnection {
  return override(connection, {
    subscribe: (subject, options) => connection.subscribe(subject.replace('$KV.', 'unused.'), options),
  })
}

export function jsonResponse(body: object): Msg {
  return { data: Buffer.from(JSON.stringify(body)), json: () => body } as unknown as Msg
}

export const STREAM_FULL = jsonResponse({
  error: { code: 503, err_code: 10077, description: 'maximum bytes exceeded' },
})

/** The leader's response to any read that fails, whether or not the message exists. */
export const NO_MESSAGE = jsonResponse({ error: { code: 404, err_code: 10037, description: 'no message found' } })

/** A response that is not retried. */
export const REFUSED = jsonResponse({ error: { code: 400, err_code: 10003, description: 'bad request' } })

/** Blocks callers of pass() while it is closed. */
export class Gate {
  isClosed = false
  readonly #waiters: (() => void)[] = []

  get waiting(): number {
    return this.#waiters.length
  }

  async pass(): Promise<void> {
    if (this.isClosed) await new Promise<void>(resolve => this.#waiters.push(resolve))
  }

  open(): void {
    this.isClosed = false
    for (const resolve of this.#waiters.splice(0)) resolve()
  }
}

/** Connects through a TCP proxy. After disconnect(), the client reconnects by itself, unless `link.isDown`. */
export async function connectThroughProxy(server: NatsServer) {
  const sockets: Socket[] = []
  const link = { isDown: false }
  const proxy = createServer({ noDelay: true }, client => {
    if (link.isDown) return void client.destroy()
    const upstream = connect({ port: server.port, host: '127.0.0.1', noDelay: true })
    sockets.push(
      client.on('error', () => {}),
      upstream.on('error', () => {}),
    )
    client.pipe(upstream).pipe(client)
  })
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  const disconnect = () => {
    for (const socket of sockets.splice(0)) socket.destroy()
  }
  const { port } = proxy.address() as AddressInfo
  const connection = await server.connect({ servers: `127.0.0.1:${port}`, reconnectTimeWait: 20 })
  onTestFinished(async () => {
    await connection.close()
    proxy.close()
    disconnect()
  })
  return { connection, disconnect, link }
}
