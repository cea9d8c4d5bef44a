import { rmSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager, type StreamInfo } from '@nats-io/jetstream'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { onTestFinished } from 'vitest'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { Host, type HostConfig, type Ledger } from './host.js'
import { Feed } from './oracle.js'

const MACHINES = ['h1', 'h2', 'h3']
const RETAINED_BYTES = 256 * 1024
const TICK_MS = 50
const READINGS_PER_TICK = 100
/** Like a sensor with a small buffer, the feed stays at most this far ahead of the log. */
const FEED_BUFFER = 1000
/** Two snapshots, a third during a save, and what interrupted writers have left. */
const MAX_SNAPSHOTS = 6
/** Only turns a hang into a failure. */
const TIMEOUT_MS = 120_000

type DrillOptions = Partial<Pick<HostConfig, 'ballastBytes' | 'bug'>>

/** Three servers, a live feed, and a supervisor for three hosts. Every wait rejects as soon as there is an alarm. */
export class Drill {
  readonly cluster: NatsCluster
  readonly connection: NatsConnection
  readonly root = tempDirectory('hosts-drill')
  readonly config: HostConfig
  readonly ledger: Ledger = {
    feed: new Feed(),
    alarms: new Set(),
    warnings: new Set(),
    acknowledged: 0,
    answerTimes: [],
  }
  #hosts: Host[] = []
  readonly #ticker = setInterval(() => this.#extendFeed(), TICK_MS)

  private constructor(cluster: NatsCluster, connection: NatsConnection, config: HostConfig) {
    this.cluster = cluster
    this.connection = connection
    this.config = config
  }

  static async start({ ballastBytes = 0, bug }: DrillOptions = {}): Promise<Drill> {
    assertBuildIsFresh()
    const cluster = await NatsCluster.start()
    onTestFinished(() => cluster.remove())
    const servers = [4222, 4223, 4224].map(port => cluster.rewriteAddresses(`127.0.0.1:${port}`))
    const failover = { pingInterval: 1000, timeout: 2000, maxReconnectAttempts: -1, waitOnFirstConnect: true }
    const connection = await connect({ servers, ...failover, reconnectTimeWait: 200 })
    const config = { name: 'weather', servers, retainedBytes: RETAINED_BYTES, ballastBytes, bug }
    const drill = new Drill(cluster, connection, config)
    onTestFinished(() => drill.#remove())
    return drill
  }

  /** The JetStream streams of the log, its checkpoints and its snapshots. */
  get streams(): [string, string, string] {
    const { name } = this.config
    return [`WAL_${name}`, `KV_WALC_${name}`, `KV_WALS_${name}`]
  }

  get hosts(): Host[] {
    return this.#hosts.filter(host => !host.hasExited)
  }

  /** Starts a host with an empty disk on each free machine. A file log has only one host. */
  startHosts(): void {
    const machines = this.config.directory === undefined ? MACHINES : MACHINES.slice(0, 1)
    for (const machine of machines) if (!this.hosts.some(host => host.machine === machine)) this.#startHost(machine)
  }

  #startHost(machine: string): void {
    const host = new Host(machine, { ...this.config }, this.ledger, this.root)
    this.#hosts.push(host)
    void host.exited.then(() => {
      if (!host.isDoomed && this.ledger.alarms.size === 0) this.#startHost(machine)
    })
  }

  async killHosts(): Promise<void> {
    await Promise.all(this.hosts.map(host => host.stop('kill')))
  }

  #extendFeed(): void {
    const { feed, acknowledged } = this.ledger
    if (feed.length >= acknowledged + FEED_BUFFER) return
    const lines = feed.extend(READINGS_PER_TICK)
    for (const host of this.hosts) host.sendLines(lines)
  }

  async until<T>(what: string, check: () => T | Promise<T>): Promise<NonNullable<Exclude<T, false>>> {
    const { alarms, warnings } = this.ledger
    for (const deadline = performance.now() + TIMEOUT_MS; ; await sleep(50)) {
      const result = await check()
      if (!result && performance.now() > deadline) alarms.add(`timed out waiting for ${what}`)
      if (alarms.size > 0) throw new Error(`Alarm: ${[...alarms][0]}\nWarnings: ${[...warnings].join('; ')}`)
      if (result) return result as NonNullable<Exclude<T, false>>
    }
  }

  /** Resolves with the host whose view has answered with `count` more readings than are acknowledged now. */
  record(count = 1): Promise<Host> {
    const goal = this.ledger.acknowledged + count
    const hasGoal = (host: Host) => !host.isDoomed && (host.answered ?? 0) >= goal
    return this.until(`an answer with ${goal} readings`, () => this.hosts.find(hasGoal))
  }

  /** Records until only the snapshots have what is acknowledged now, and the log is back at its bound. */
  async recordAndTrim(): Promise<void> {
    await this.record()
    const { acknowledged } = this.ledger
    await this.until('retention', () => this.hosts.some(host => host.firstIndex > acknowledged))
    if (this.config.directory !== undefined) return

    const [log, , snapshots] = this.streams
    const isBounded = async () => ((await this.info(log))?.state.bytes ?? Infinity) < 2 * RETAINED_BYTES
    await this.until('a bounded log', isBounded)
    const { state } = await this.until('the snapshots', () => this.info(snapshots))
    // A subject starts with $KV, the bucket, the view and the snapshot's name.
    const names = new Set(Object.keys(state.subjects ?? {}).map(subject => subject.split('.')[3]))
    if (names.size > MAX_SNAPSHOTS) throw new Error(`Alarm: the bucket keeps ${names.size} snapshots`)
  }

  /** Returns to full strength: three hosts with current views, a bounded log, and three copies of everything. */
  async settle(): Promise<void> {
    this.startHosts()
    await this.recordAndTrim()
    const goal = this.ledger.acknowledged
    await this.until('a current view on every host', () => this.hosts.every(({ warm = 0 }) => warm >= goal))
    for (const stream of this.streams) {
      const isReplicated = async () => (await this.info(stream))?.cluster?.replicas?.every(({ current }) => current)
      await this.until(`the replicas of ${stream}`, isReplicated)
    }
  }

  /** Resolves with undefined while the stream has no leader that answers. */
  async info(stream: string): Promise<StreamInfo | undefined> {
    const { streams } = await jetstreamManager(this.connection, { checkAPI: false, timeout: 1000 })
    const info = await streams.info(stream, { subjects_filter: '>' }).catch(() => undefined)
    return info?.cluster?.leader ? info : undefined
  }

  async findLeader(): Promise<string> {
    const { cluster } = await this.until('a leader', () => this.info(this.streams[0]))
    return cluster!.leader!
  }

  async deleteStreams(names: string[]): Promise<void> {
    const { streams } = await jetstreamManager(this.connection, { checkAPI: false, timeout: TIMEOUT_MS })
    for (const name of names) await streams.delete(name)
  }

  /** Causes a fault, and resolves with the longest time without an answer until the view has new readings again. */
  async measurePause(fault: () => unknown): Promise<number> {
    const { answerTimes } = this.ledger
    answerTimes.length = 0
    answerTimes.push(performance.now())
    await fault()
    // Readings in the feed's buffer may have been stored before the fault.
    await this.record(FEED_BUFFER + 2 * READINGS_PER_TICK)
    return Math.max(...answerTimes.slice(1).map((time, i) => time - answerTimes[i]!))
  }

  async #remove(): Promise<void> {
    clearInterval(this.#ticker)
    await this.killHosts()
    await this.connection.close()
    rmSync(this.root, { recursive: true, force: true })
  }
}
