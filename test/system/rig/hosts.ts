import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { addressOf, HOSTS } from './machines.js'
import type { Failure, Oracle, State } from './oracle.js'
import { say } from './waiting.js'

const PROGRAM = 'test/system/rig/host.mjs'
const RESTART_DELAY_MS = 1000
const QUERY_INTERVAL_MS = 250
/** The log lines with which the library says that stored entries are gone. */
const LOSS_WARNING = /^NATS has lost|includes entries that are not in the log|^the follower has discarded/

type Audit = { ok: boolean; firstIndex: number; lastIndex: number }
type Report =
  | { type: 'opened'; lastIndex: number }
  | { type: 'ready' | 'unanswered' }
  | { type: 'connected'; server?: string }
  | { type: 'acknowledged'; firstIndex: number; ids: string[] }
  | ({ type: 'rejected'; ids: string[] } & Failure)
  | { type: 'read'; reader: string; entries: [number, string][] }
  | { type: 'state' | 'answer'; state: State }
  | ({ type: 'audited' } & Audit)
  | { type: 'warning'; text: string; detail?: string }
  | ({ type: 'failed'; part: string } & Failure)

export interface HostSettings {
  /** Runs serveJetStreamWal() on each host, instead of a writer and a standby. */
  isServed?: boolean
}

/** One process of host.mjs. */
export interface Host {
  readonly id: string
  readonly machine: string
  readonly revision: number
  readonly child: ChildProcess
  readonly exited: Promise<unknown>
  /** The server that it is connected to. */
  server?: string | undefined
  /** The entries that were acknowledged before its running query. */
  owed: number
  /** The entries in its last answer. */
  answered: number
  audit?: Audit
}

/** Runs a host on each machine, restarts it like a supervisor, and passes its reports to the oracle. */
export class Hosts {
  /** The servers that a new host tries, in this order. */
  servers = ['n1', 'n2', 'n3']
  /** The revision of the view for the next start on each machine. */
  readonly revisions = new Map(HOSTS.map(machine => [machine, 1]))
  /** A damaged server can make the hosts report a loss. Otherwise, such a report is an alarm. */
  mayReportLoss = false
  writer: Host | undefined
  readonly #oracle: Oracle
  readonly #settings: HostSettings
  readonly #running = new Map<string, Host>()
  #startCount = 0
  #isSupervised = true
  #acknowledgedAt = performance.now()
  #longestPauseMs = 0
  /** What has been printed since the last fault began. */
  readonly #said = new Set<string>()

  constructor(oracle: Oracle, settings: HostSettings) {
    this.#settings = settings
    this.#oracle = oracle
  }

  on(machine: string): Host {
    return this.#running.get(machine)!
  }

  start(machine: string): void {
    const id = `${machine}.${++this.#startCount}`
    const revision = this.revisions.get(machine)!
    const servers = this.servers.map(server => `${addressOf(server)}:4222`)
    const { isServed } = this.#settings
    const config = JSON.stringify({ id, servers, revision, isServed, hasRemoteConsumer: machine === 'h2' })
    const child = spawn('ip', ['netns', 'exec', machine, process.execPath, PROGRAM, config], {
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    })
    const exited = once(child, 'close').then(async () => {
      if (this.writer === host) this.writer = undefined
      await sleep(RESTART_DELAY_MS)
      if (this.#isSupervised) this.start(machine)
    })
    const host: Host = { id, machine, revision, child, exited, owed: 0, answered: 0 }
    child.on('message', report => this.#onReport(host, report as Report))
    this.#running.set(machine, host)
  }

  async restart(machines = HOSTS): Promise<void> {
    const hosts = machines.map(machine => this.on(machine))
    for (const { child } of hosts) child.kill('SIGKILL')
    await Promise.all(hosts.map(({ exited }) => exited))
  }

  async stop(): Promise<void> {
    this.#isSupervised = false
    await this.restart()
  }

  send(host: Host, type: 'noted' | 'query' | 'audit' | 'close'): void {
    host.child.send({ type }, () => {}) // The host may have been killed.
  }

  describe(): string {
    const roles = [...this.#running.values()].map(
      host => `${host === this.writer ? 'writer' : 'standby'} on ${host.server}`,
    )
    return roles.join(', ')
  }

  /** Returns the longest time without an acknowledgment since the last call, and lets each message be printed again. */
  takeLongestPauseMs(): number {
    const pauseMs = this.#longestPauseMs
    this.#longestPauseMs = 0
    this.#said.clear()
    return pauseMs
  }

  #query(host: Host): void {
    host.owed = this.#oracle.acknowledged
    this.send(host, 'query')
  }

  #onReport(host: Host, report: Report): void {
    const oracle = this.#oracle
    switch (report.type) {
      case 'opened':
        say(`  ${host.id} (revision ${host.revision}) is the writer at ${report.lastIndex}`)
        oracle.onOpened(report.lastIndex, host.id)
        this.writer = host
        this.send(host, 'noted')
        break
      case 'ready':
        this.#query(host)
        break
      case 'unanswered':
        setTimeout(() => this.#query(host), QUERY_INTERVAL_MS)
        break
      case 'connected':
        host.server = report.server
        break
      case 'acknowledged':
        this.#longestPauseMs = Math.max(this.#longestPauseMs, performance.now() - this.#acknowledgedAt)
        this.#acknowledgedAt = performance.now()
        oracle.onAcknowledged(report.firstIndex, report.ids, host.id)
        break
      case 'rejected':
        this.#sayOnce(`${host.id} rejects appends with ${report.code}`, report.message)
        oracle.onRejected(report.ids, report)
        break
      case 'read':
        oracle.onRead(report.reader, report.entries)
        break
      case 'state':
        oracle.onState(report.state, host.id)
        break
      case 'answer':
        host.answered = report.state.count
        oracle.onAnswer(report.state, host.owed, host.id)
        setTimeout(() => this.#query(host), QUERY_INTERVAL_MS)
        break
      case 'audited':
        host.audit = report
        break
      case 'warning':
        this.#sayOnce(`${host.id} logs "${report.text}"`, report.detail)
        if (LOSS_WARNING.test(`${report.text}: ${report.detail}`)) this.#onLossReport(report.text)
        break
      case 'failed':
        this.#sayOnce(`${host.id} fails in its ${report.part} with ${report.code}`, report.message)
        if (report.lost === 'after' || report.code === 'WAL_CORRUPT') this.#onLossReport(String(report.message))
    }
  }

  #onLossReport(text: string): void {
    if (!this.mayReportLoss) this.#oracle.alarm('a host reports a loss', text)
  }

  #sayOnce(text: string, detail = ''): void {
    if (!this.#said.has(text)) say(`  ${text} ${detail.slice(0, 300)}`)
    this.#said.add(text)
  }
}
