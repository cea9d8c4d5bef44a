import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { fromRoot } from '../../helpers/project.js'
import type { Feed, State } from './oracle.js'

const QUERY_INTERVAL_MS = 20

export interface HostConfig {
  /** Set for the recorder on a file log. */
  directory?: string | undefined
  name: string
  servers: string[]
  retainedBytes: number
  ballastBytes: number
  bug?: 'changes its producer id' | 'keeps old snapshots' | undefined
}

/** What all hosts of a drill share. */
export interface Ledger {
  readonly feed: Feed
  readonly alarms: Set<string>
  readonly warnings: Set<string>
  /** The highest index that any host has acknowledged. */
  acknowledged: number
  /** When a writer's view answered each query. */
  readonly answerTimes: number[]
}

type Failure = { code?: string; fenced?: boolean; message: string }
type Backup = { firstIndex: number; lostViews: string[] }
type Report =
  | { type: 'opened' }
  | { type: 'acknowledged'; firstIndex: number; lastIndex: number }
  | ({ type: 'state' | 'answer' | 'warm'; ballastBytes: number } & State)
  | { type: 'backup'; backup: Backup }
  | { type: 'warning'; text: string }
  | ({ type: 'failed' } & Failure)

/**
 * One process of recorder.mjs. Every state that it reports is compared with the feed.
 *
 * Once it is the writer, its view is queried again and again. Each answer must include every reading that any host had
 * acknowledged before the query. The feed starts only after the first answer, because it would refill a log that had lost
 * readings.
 */
export class Host {
  readonly machine: string
  readonly exited: Promise<unknown>
  /** The number of readings in the last answer of its view as the writer, and in its view on a follower. */
  answered: number | undefined
  warm: number | undefined
  firstIndex = 1
  backup: Backup | undefined
  /** Whether the drill has killed, closed or frozen this host, which then no longer counts as the writer. */
  isDoomed = false
  hasExited = false

  readonly #child: ChildProcess
  readonly #config: HostConfig
  readonly #ledger: Ledger
  #owed = 0
  #failure: Failure | undefined
  #isStopping = false

  constructor(machine: string, config: HostConfig, ledger: Ledger, root: string) {
    this.machine = machine
    this.#config = config
    this.#ledger = ledger
    const cwd = mkdtempSync(join(root, 'host-'))
    const args = [fromRoot('test/system/hosts-drill/recorder.mjs'), JSON.stringify(config)]
    this.#child = spawn(process.execPath, args, { cwd, stdio: ['pipe', 'inherit', 'inherit', 'ipc'] })
    // Writes to a killed host fail, and #checkExit() judges its end.
    this.#child.stdin!.on('error', () => {})
    this.#child.on('message', report => this.#onReport(report as Report))
    this.exited = once(this.#child, 'close').then(() => this.#checkExit(cwd))
  }

  sendLines(lines: string): void {
    if (this.answered !== undefined) this.#child.stdin!.write(lines)
  }

  startBackup(path: string): void {
    this.backup = undefined
    this.#send({ type: 'backup', path })
  }

  signal(signal: 'SIGSTOP' | 'SIGCONT'): void {
    this.#child.kill(signal)
  }

  async stop(how: 'kill' | 'close'): Promise<void> {
    this.isDoomed = true
    this.#isStopping = true
    if (how === 'kill') this.#child.kill('SIGKILL')
    else this.#send({ type: 'close' })
    await this.exited
  }

  #send(request: object): void {
    this.#child.send(request, () => {})
  }

  #query(): void {
    this.#owed = this.#ledger.acknowledged
    this.#send({ type: 'query' })
  }

  #onReport(report: Report): void {
    const ledger = this.#ledger
    switch (report.type) {
      case 'opened':
        this.#query()
        break
      case 'acknowledged':
        ledger.acknowledged = Math.max(ledger.acknowledged, report.lastIndex)
        this.firstIndex = report.firstIndex
        break
      case 'state':
        this.#check(report)
        break
      case 'warm':
        this.warm = this.#check(report)
        break
      case 'answer':
        this.#onAnswer(this.#check(report))
        break
      case 'backup':
        this.backup = report.backup
        break
      case 'warning':
        ledger.warnings.add(report.text)
        break
      case 'failed':
        this.#failure ??= report
    }
  }

  #check(state: State & { ballastBytes: number }): number | undefined {
    const count = this.#ledger.feed.countIfExact(state)
    if (count === undefined || state.ballastBytes !== this.#config.ballastBytes)
      this.#ledger.alarms.add(`a state is wrong: ${JSON.stringify(state)}`)
    return count
  }

  #onAnswer(count: number | undefined): void {
    if (count === undefined) return
    const { alarms, answerTimes, feed } = this.#ledger
    if (count < this.#owed) alarms.add(`an answer lacks acknowledged readings: it has ${count} of ${this.#owed}`)
    if (this.answered === undefined) this.#child.stdin!.write(feed.text)
    this.answered = count
    answerTimes.push(performance.now())
    setTimeout(() => this.#query(), QUERY_INTERVAL_MS)
  }

  #checkExit(cwd: string): void {
    this.hasExited = true
    const { alarms } = this.#ledger
    if (readdirSync(cwd).length > 0) alarms.add('a host has stored something on its own disk')
    // A takeover can replace any writer, also a healthy one on a machine that stalls.
    const wasReplaced = this.#failure?.fenced || this.#failure?.code === 'WAL_OUTCOME_UNKNOWN'
    if (!this.#isStopping && !wasReplaced) alarms.add(`a host has failed: ${JSON.stringify(this.#failure)}`)
  }
}
