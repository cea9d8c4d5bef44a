import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { StreamInfo } from '@nats-io/jetstream'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { fromRoot } from '../project.js'
import { tempDirectory } from '../temp-directory.js'
import { eventually } from './logs.js'
import { Networks } from './networks.js'
import { freePort, killProcess, serverCommand } from './server.js'

const NAMES = ['n1', 'n2', 'n3']
const PORTS = ['4222', '4223', '4224', '6222', '6223', '6224', '8222', '8223', '8224']

/** The three servers of examples/three-hosts, on free ports and in a temporary directory. */
export class NatsCluster {
  readonly names = NAMES
  readonly directory: string
  readonly #ports: ReadonlyMap<string, number>
  readonly #processes = new Map<string, ChildProcess>()
  readonly #connections: NatsConnection[] = []
  readonly networks: Networks | undefined

  private constructor(directory: string, ports: ReadonlyMap<string, number>, networks: Networks | undefined) {
    this.directory = directory
    this.#ports = ports
    this.networks = networks
  }

  /** `isolated` gives each server its own network namespace. With `running: false`, the test calls startNode(). */
  static async start({ isolated = false, running = true } = {}): Promise<NatsCluster> {
    const ports = new Map<string, number>()
    for (const port of PORTS) ports.set(port, await freePort())
    const networks = isolated ? new Networks(NAMES, await freePort()) : undefined
    const cluster = new NatsCluster(tempDirectory('cluster'), ports, networks)
    if (running) for (const name of NAMES) cluster.startNode(name)
    return cluster
  }

  startNode(name: string, editConfig = (config: string) => config): void {
    const path = join(this.directory, `${name}.conf`)
    const config = editConfig(readFileSync(fromRoot(`examples/three-hosts/${name}.conf`), 'utf8'))
    writeFileSync(path, this.rewriteAddresses(config))
    const log = join(this.directory, `${name}.log`)
    const [command, ...args] = [...(this.networks?.commandPrefix(name) ?? []), serverCommand(), '-c', path, '-l', log]
    this.#processes.set(name, spawn(command!, args, { stdio: 'ignore', cwd: this.directory }))
  }

  /** Replaces the addresses of examples/three-hosts with those of this cluster. */
  rewriteAddresses(text: string): string {
    return text.replace(/127\.0\.0\.1:(\d+)/g, (_, port: string) => this.#address(port))
  }

  /** In examples/three-hosts, a port's last digit selects the server, and ports 62xx are routes between servers. */
  #address(port: string): string {
    const network = port.startsWith('62') ? 'servers' : 'clients'
    const host = this.networks?.address(NAMES[Number(port.at(-1)) - 2]!, network) ?? '127.0.0.1'
    return `${host}:${this.#ports.get(port)}`
  }

  /** Connects to any server, or only to the named one. remove() closes the connection. */
  async connect(only?: string): Promise<NatsConnection> {
    const ports = PORTS.slice(0, 3).filter((_, i) => only === undefined || NAMES[i] === only)
    const servers = ports.map(port => this.#address(port))
    const connection = await connect({
      servers,
      ignoreClusterUpdates: only !== undefined,
      maxReconnectAttempts: -1,
      reconnectTimeWait: 200,
      waitOnFirstConnect: true,
    })
    this.#connections.push(connection)
    return connection
  }

  /** Resolves once `name` leads the stream, and every replica is current. */
  async moveLeader(connection: NatsConnection, stream: string, name: string): Promise<void> {
    const request = (call: string, body = {}) =>
      connection.request(`$JS.API.STREAM.${call}.${stream}`, JSON.stringify(body)).then(
        response => response.json<Partial<StreamInfo>>(),
        () => undefined,
      )
    await eventually(async () => {
      const { leader, replicas = [] } = (await request('INFO'))?.cluster ?? {}
      if (!leader || !replicas.every(({ current }) => current)) return false
      if (leader !== name) await request('LEADER.STEPDOWN', { placement: { preferred: name } })
      return leader === name
    })
  }

  signal(name: string, signal: NodeJS.Signals): void {
    this.#processes.get(name)?.kill(signal)
  }

  async stop(name: string, signal: NodeJS.Signals): Promise<void> {
    const server = this.#processes.get(name)!
    server.kill(signal)
    await once(server, 'exit')
  }

  kill(name: string): Promise<void> {
    return killProcess(this.#processes.get(name))
  }

  async remove(): Promise<void> {
    await Promise.all(this.#connections.map(connection => connection.close()))
    for (const name of NAMES) await this.kill(name)
    this.networks?.remove()
    rmSync(this.directory, { recursive: true, force: true })
  }
}
