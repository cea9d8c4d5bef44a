import type { Writable } from 'node:stream'
import type { PinoTransportOptions } from '../../../../src/extensions/pino/index.js'
import { startTransport } from '../../../../src/extensions/pino/transport.js'
import type { FileSystem } from '../../../../src/file-system/types.js'
import { type Clock, systemClock } from '../../../../src/util/clock.js'
import type { Run } from '../run.js'
import { MINUTE, since, clock as time } from '../time.js'

/** A process with a transport. It writes as pino does: one chunk at a time, and it ends the stream at exit. */
export class Process {
  readonly reports: string[] = []
  readonly startedAt = time.now
  /** When it began to exit, or was killed. */
  endingAt = Infinity
  /** An ended process prints nothing and gets no more responses. */
  hasEnded = false
  /** Since the sink last accepted or refused a request with its own new lines: the answers that were other failures. */
  failures = 0
  #isKilled = false
  readonly #reportedAt = new Map<string, number>()
  readonly #stream: Promise<Writable>

  constructor(options: PinoTransportOptions, fileSystem: FileSystem, run: Run) {
    const clock: Clock = {
      ...systemClock,
      setTimer: (callback, delayMs) => systemClock.setTimer(() => this.#isKilled || callback(), delayMs),
    }
    const print = (report: string) => {
      if (this.hasEnded) return
      run.trace(options.url, report)
      this.reports.push(report)

      const [kind] = /^walrus-wal\/pino: [^(:]*[^(: ]/.exec(report)!
      const isTooSoon = since(this.#reportedAt.get(kind) ?? -Infinity) < MINUTE - 1 && this.endingAt === Infinity
      if (isTooSoon) run.alarm('work:reports', report)
      if (report.includes('different origins')) run.alarm('health:false-report-of-origins')
      this.#reportedAt.set(kind, time.now)
    }
    this.#stream = startTransport(options, { clock, fileSystem, print })
  }

  hasReported(problem: RegExp): boolean {
    return this.reports.some(report => problem.test(report))
  }

  /** The sum of the lines in the reports whose message matches. */
  count(problem: RegExp): number {
    const counts = this.reports.map(report => /^(.*?) \((\d+) lines?\)/.exec(report))
    return counts.reduce((sum, match) => sum + (match !== null && problem.test(match[1]!) ? Number(match[2]) : 0), 0)
  }

  async write(chunk: string | Buffer): Promise<void> {
    const stream = await this.#stream
    await new Promise(resolve => stream.write(chunk, resolve))
  }

  async exit(): Promise<void> {
    const stream = await this.#stream
    this.endingAt = time.now
    await new Promise(resolve => stream.end().once('close', resolve))
    this.hasEnded = true
  }

  kill(): void {
    this.endingAt = Math.min(this.endingAt, time.now)
    this.hasEnded = this.#isKilled = true
  }
}
