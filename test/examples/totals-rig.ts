// Three hosts of the totals example on three NATS servers, under load, and the faults that can happen to them.
import { spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { expect, onTestFinished, vi } from 'vitest'
import type { NatsCluster } from '../extensions/jetstream/cluster.js'
import { freePort, killProcess } from '../extensions/jetstream/server.js'

export const PARTITIONS = [0, 1, 2]
const SERVERS = ['127.0.0.1:4222', '127.0.0.1:4223', '127.0.0.1:4224']

export const eventually = <T>(check: () => T | Promise<T>) => vi.waitFor(check, { timeout: 120_000, interval: 100 })
export const serversOf = (cluster: NatsCluster) => cluster.rewriteAddresses(SERVERS.join())

/** Otherwise the hosts would learn the servers' addresses, and reconnect past their proxies. */
export function startServer(cluster: NatsCluster, name: string): void {
  cluster.startNode(name, config => config.replace('cluster {', 'cluster {\n  no_advertise: true'))
}

/** The connections of one host to the servers, which can be cut. */
async function startLink(cluster: NatsCluster) {
  const sockets = new Set<Socket>()
  const link = { isCut: false, server: '' }
  const startProxy = async (address: string, i: number) => {
    const proxy = createServer({ noDelay: true }, near => {
      if (link.isCut) return void near.destroy()
      const far = connect({ port: Number(address.split(':')[1]), host: '127.0.0.1', noDelay: true })
      far.once('data', () => {
        link.server = cluster.names[i]!
      })
      sockets.add(near.once('close', () => far.destroy()).on('error', () => {}))
      far.once('close', () => near.destroy()).on('error', () => {})
      near.pipe(far).pipe(near)
    })
    onTestFinished(() => void proxy.close())
    await once(proxy.listen(0, '127.0.0.1'), 'listening')
    return `127.0.0.1:${(proxy.address() as AddressInfo).port}`
  }
  const addresses = await Promise.all(serversOf(cluster).split(',').map(startProxy))

  async function cut(durationMs: number) {
    link.isCut = true
    for (const socket of sockets) socket.destroy()
    await sleep(durationMs)
    link.isCut = false
  }
  return Object.assign(link, { addresses, cut })
}

async function startHost(script: string, cluster: NatsCluster, generation: number) {
  const [port, link] = [await freePort(), await startLink(cluster)]
  const env = { PORT: String(port), GENERATION: String(generation), NATS_SERVERS: link.addresses.join() }
  const child = spawn(process.execPath, [script], { env, stdio: ['ignore', 'ignore', 'pipe'] })
  const errors = text(child.stderr)
  onTestFinished(async () => {
    await killProcess(child)
    expect(child.exitCode ?? 0, await errors).toBe(0)
  })

  async function send(method: string, path: string, body?: unknown) {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { method, body: JSON.stringify(body) })
    return { status: response.status, body: await response.json() }
  }
  const health = async () => (await send('GET', '/health')).body as { owned: number[]; reasons: string[] }
  await eventually(health)
  return { child, link, send, health }
}

type Host = Awaited<ReturnType<typeof startHost>>

export class Rig {
  hosts: Host[] = []
  readonly #cluster: NatsCluster
  readonly #connection: NatsConnection
  readonly #start: () => Promise<Host>

  constructor(script: string, cluster: NatsCluster, connection: NatsConnection, generation: number) {
    this.#cluster = cluster
    this.#connection = connection
    this.#start = () => startHost(script, cluster, generation)
  }

  async startHosts(count: number): Promise<void> {
    this.hosts = await Promise.all(Array.from({ length: count }, this.#start))
    await this.untilHealthy()
  }

  async stopHosts(): Promise<void> {
    await Promise.all(this.hosts.map(stopCleanly))
  }

  untilHealthy(): Promise<void> {
    return eventually(async () => {
      for (const host of this.hosts) expect((await host.health()).reasons).toEqual([])
    })
  }

  /** The owner of partition 0. */
  owner(): Promise<Host> {
    return eventually(async () => {
      for (const host of this.hosts) if ((await host.health()).owned.includes(0)) return host
      throw new Error('Partition 0 has no owner')
    })
  }

  readonly faults = {
    kill: async () => this.#replace(await this.owner(), ({ child }) => killProcess(child)),
    close: async () => this.#replace(await this.owner(), stopCleanly),
    release: async () => expect((await (await this.owner()).send('POST', '/release/0')).status).toBe(200),
    freeze: async () => {
      const { child } = await this.owner()
      await freeze(signal => child.kill(signal), 9000)
    },
    cut: async () => (await this.owner()).link.cut(1500),
    restart: async () => {
      for (const name of this.#cluster.names) await this.#bounce(name, 'SIGTERM', 2000)
    },
    server: async () => this.#bounce(await this.#leaderOf('KV_WALC_state-1-0'), 'SIGKILL', 10_000),
    machine: async () => {
      const host = await this.owner()
      const { server } = host.link
      await Promise.all([
        this.#replace(host, ({ child }) => killProcess(child)),
        this.#bounce(server, 'SIGKILL', 15_000),
      ])
    },
    /** A paused virtual machine: the owner and its server, which leads the owner's JetStream streams. */
    pause: async () => {
      const { child, link } = await this.owner()
      const { server } = link
      for (const log of ['orders', 'state', 'totals']) await this.#moveLeader(`WAL_${log}-1-0`, server)
      await freeze(signal => child.kill(signal) && this.#cluster.signal(server, signal), 20_000)
    },
    /** Longer than the 60 s for which a log retries. */
    outage: async () => {
      await Promise.all(this.#cluster.names.map(name => this.#bounce(name, 'SIGKILL', 66_000)))
    },
    chaos: async () => {
      const { kill, close, freeze: freezeOwner, cut } = this.faults
      const anyServer = () => this.#cluster.names[randomInt(3)]!
      const term = () => this.#bounce(anyServer(), 'SIGTERM', 0)
      const crash = () => this.#bounce(anyServer(), 'SIGKILL', 0)
      const stall = (name = anyServer()) => freeze(signal => this.#cluster.signal(name, signal), randomInt(10_000))
      const choices = [kill, close, freezeOwner, cut, term, crash, stall]
      for (let i = 0; i < 10; i++) await choices[randomInt(choices.length)]!().then(() => sleep(randomInt(2500)))
    },
  }

  async #replace(host: Host, stop: (host: Host) => Promise<void>): Promise<void> {
    this.hosts = this.hosts.filter(other => other !== host)
    await stop(host)
    this.hosts.push(await this.#start())
  }

  /** Resolves once the server is back and current, so that two servers are never down by accident. */
  async #bounce(name: string, signal: NodeJS.Signals, downMs: number): Promise<void> {
    await this.#cluster.stop(name, signal)
    await sleep(downMs)
    startServer(this.#cluster, name)
    const monitor = this.#cluster.rewriteAddresses(`http://127.0.0.1:${8222 + this.#cluster.names.indexOf(name)}`)
    await eventually(async () => expect((await fetch(`${monitor}/healthz`)).ok).toBe(true)).catch(cause => {
      const log = readFileSync(join(this.#cluster.directory, `${name}.log`), 'utf8')
      throw new Error(`Server ${name} did not come back: ${log.slice(-1000)}`, { cause })
    })
  }

  #leaderOf(stream: string): Promise<string> {
    return eventually(async () => {
      const { streams } = await jetstreamManager(this.#connection)
      return (await streams.info(stream)).cluster?.leader ?? expect.unreachable()
    })
  }

  async #moveLeader(stream: string, preferred: string): Promise<void> {
    const request = JSON.stringify({ placement: { preferred } })
    while ((await this.#leaderOf(stream)) !== preferred) {
      await this.#connection.request(`$JS.API.STREAM.LEADER.STEPDOWN.${stream}`, request).catch(() => undefined)
      await sleep(400)
    }
  }
}

async function stopCleanly({ child }: Host): Promise<void> {
  child.kill('SIGTERM')
  expect(await once(child, 'exit')).toEqual([0, null])
}

async function freeze(send: (signal: NodeJS.Signals) => unknown, durationMs: number): Promise<void> {
  send('SIGSTOP')
  await sleep(durationMs)
  send('SIGCONT')
}
