import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { openSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { crc32 } from 'node:zlib'
import type { StreamInfo } from '@nats-io/jetstream'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { addressOf, Disk, ROOT } from './machines.js'
import { say, until } from './waiting.js'

export const [LOG, CHECKPOINTS, SNAPSHOTS] = ['WAL_rig', 'KV_WALC_rig', 'KV_WALS_rig'] as const
export const STREAMS = [LOG, CHECKPOINTS, SNAPSHOTS]

export interface ServerSettings {
  /** Gives each server a loop device, for faults of its disk. */
  hasDisks?: boolean
  /** Leaves out `sync_interval: always`. */
  skipsFsync?: boolean
  /** The servers' program. Default: the variable NATS_SERVER, or nats-server. */
  program?: string
}

const NO_MESSAGE_FOUND = 10037

interface ApiResponse extends Partial<Pick<StreamInfo, 'config' | 'state' | 'cluster'>> {
  error?: { err_code: number }
  success?: boolean
  message?: { seq: number; subject: string; data: string }
}

/** The NATS servers, and what an operator does with them. Nothing here uses the library. */
export class Servers {
  /** The members of the cluster, whether or not they run. */
  names = ['n1', 'n2', 'n3']
  /** Replaces the program of a server, from its next start on. */
  readonly programs = new Map<string, string>()
  readonly #settings: ServerSettings
  readonly #logDirectory: string
  readonly #disks = new Map<string, Disk>()
  readonly #processes = new Map<string, { child: ChildProcess; exited: Promise<unknown> }>()
  readonly #connections = new Map<string, Promise<NatsConnection>>()

  constructor(settings: ServerSettings, logDirectory: string) {
    this.#settings = settings
    this.#logDirectory = logDirectory
  }

  others(...excluded: string[]): string[] {
    return this.names.filter(name => !excluded.includes(name))
  }

  disk(name: string): Disk {
    const disk = this.#disks.get(name) ?? new Disk(name)
    if (this.#settings.hasDisks && !this.#disks.has(name)) disk.format()
    this.#disks.set(name, disk)
    return disk
  }

  start(...names: string[]): void {
    for (const name of names) {
      const path = `${ROOT}/${name}.conf`
      writeFileSync(path, this.#config(name))
      const log = openSync(`${this.#logDirectory}/${name}.log`, 'a')
      const program = this.programs.get(name) ?? this.#settings.program ?? process.env['NATS_SERVER'] ?? 'nats-server'
      const child = spawn('ip', ['netns', 'exec', name, program, '-c', path], { stdio: ['ignore', log, log] })
      const exited = once(child, 'exit').then(([code]) => code && say(`  ${name} has exited with ${code}`))
      this.#processes.set(name, { child, exited })
    }
  }

  /** The small `max_payload` splits batches and snapshots into several messages. */
  #config(name: string): string {
    return `
      server_name: ${name}
      listen: ${addressOf(name)}:4222
      max_payload: 32KB
      lame_duck_grace_period: 2s
      lame_duck_duration: 30s
      jetstream {
        store_dir: "${this.disk(name).path}/data"
        max_file_store: 200MB
        ${this.#settings.skipsFsync ? '' : 'sync_interval: always'}
      }
      cluster {
        name: rig
        listen: ${addressOf(name)}:6222
        routes: [${this.names.map(other => `"nats://${addressOf(other)}:6222"`)}]
      }
      accounts {
        SYS { users: [{ user: sys, password: sys }] }
        APP { jetstream: enabled, users: [{ user: app, password: app }] }
      }
      system_account: SYS
      no_auth_user: app`
  }

  async stop(names: string[], signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    for (const name of names) this.#processes.get(name)?.child.kill(signal)
    await Promise.all(names.map(name => this.#processes.get(name)?.exited))
  }

  /** The servers freeze first, so that none of them sees its disk fail. */
  async cutPower(names: string[]): Promise<void> {
    for (const name of names) this.#processes.get(name)!.child.kill('SIGSTOP')
    for (const name of names) this.disk(name).fail()
    await this.stop(names)
    for (const name of names) this.disk(name).remount()
  }

  async restartWithEmptyDisk(name: string): Promise<void> {
    await this.stop([name])
    this.disk(name).format()
    this.start(name)
  }

  /** Resolves with an empty object if no server answers. */
  async request(call: string, body?: object, user = 'app'): Promise<ApiResponse> {
    const connection = await this.#connect(user)
    const sent = connection.request(`$JS.API.${call}`, body ? JSON.stringify(body) : '', { timeout: 1500 })
    return (await sent.catch(() => undefined))?.json<ApiResponse>() ?? {}
  }

  #connect(user: string): Promise<NatsConnection> {
    const servers = this.names.map(name => `${addressOf(name)}:4222`)
    const failover = { pingInterval: 1000, timeout: 1000, maxReconnectAttempts: -1, waitOnFirstConnect: true }
    const connection =
      this.#connections.get(user) ?? connect({ servers, user, pass: user, reconnectTimeWait: 200, ...failover })
    this.#connections.set(user, connection)
    return connection
  }

  async version(name: string): Promise<string> {
    const connection = await until(`${name} to listen`, () =>
      connect({ servers: `${addressOf(name)}:4222` }).catch(() => undefined),
    )
    const { version } = connection.info!
    await connection.close()
    return version
  }

  leader(stream: string = LOG): Promise<string> {
    return until(`a leader of ${stream}`, async () => (await this.request(`STREAM.INFO.${stream}`)).cluster?.leader)
  }

  async moveLeadersTo(name: string, timeoutMs?: number): Promise<void> {
    const isLeading = async (stream: string) => {
      if ((await this.leader(stream)) === name) return true
      await this.request(`STREAM.LEADER.STEPDOWN.${stream}`, { placement: { preferred: name } })
      await sleep(400) // Another request would interrupt the election.
      return false
    }
    await Promise.all(STREAMS.map(stream => until(`${name} to lead ${stream}`, () => isLeading(stream), { timeoutMs })))
  }

  async waitForReplicas(count = 3): Promise<void> {
    for (const stream of STREAMS) {
      await until(`${count} current replicas of ${stream}`, async () => {
        const { leader, replicas = [] } = (await this.request(`STREAM.INFO.${stream}`)).cluster ?? {}
        return leader && replicas.length === count - 1 && replicas.every(({ current, offline }) => current && !offline)
      })
    }
  }

  async scale(stream: string, replicas: number): Promise<void> {
    await until(`${stream} to be scaled`, async () => {
      const { config } = await this.request(`STREAM.INFO.${stream}`)
      return config && (await this.request(`STREAM.UPDATE.${stream}`, { ...config, num_replicas: replicas })).config
    })
  }

  /** Lets the server lead, and summarizes each message that it has. Nobody may write meanwhile. */
  async digest(name: string): Promise<string> {
    await this.moveLeadersTo(name)
    const digests = await Promise.all(STREAMS.map(stream => this.#digestOf(stream)))
    return digests.join('; ')
  }

  async #digestOf(stream: string): Promise<string> {
    let [lastSeq, count, checksum] = [0, 0, 0]
    for (;;) {
      const { message } = await until(`a message of ${stream}`, async () => {
        const response = await this.request(`STREAM.MSG.GET.${stream}`, { seq: lastSeq + 1, next_by_subj: '>' })
        return (response.message !== undefined || response.error?.err_code === NO_MESSAGE_FOUND) && response
      })
      if (message === undefined) return `${stream} has ${count} messages up to ${lastSeq} with checksum ${checksum}`
      lastSeq = message.seq
      count++
      checksum = crc32(`${message.seq} ${message.subject} ${message.data}`, checksum)
    }
  }
}
