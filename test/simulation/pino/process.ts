import type { Writable } from 'node:stream'
import type { FileSystem } from '../../../src/file-system/types.js'
import type { PinoTransportOptions } from '../../../src/pino/index.js'
import { startTransport } from '../../../src/pino/transport.js'
import { type Clock, systemClock } from '../../../src/util/clock.js'
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { SECOND, clock as time } from '../time.js'
import type { Item } from '../world/sink.js'

/** A log line, and what has happened to it. */
export interface Line extends Item {
  readonly writer: Process
  /** Whether `flush()` has promised that it is on disk. */
  isFlushed: boolean
  arrivals: number
  /** Whether the sink has refused it alone, after accepting a later line. */
  hasEvidence: boolean
}

/** A process with a transport. It writes as pino does: one chunk at a time, and it ends the stream at exit. */
export class Process {
  readonly reports: string[] = []
  /** An ended process prints nothing and gets no more responses. */
  hasEnded = false
  #isKilled = false
  readonly #run: Run
  readonly #stream: Promise<Writable>

  constructor(options: PinoTransportOptions, fileSystem: FileSystem, run: Run) {
    const clock: Clock = {
      ...systemClock,
      setTimer: (callback, delayMs) => systemClock.setTimer(() => this.#isKilled || callback(), delayMs),
    }
    const print = (line: string) => {
      if (this.hasEnded) return
      run.trace(options.url, line)
      this.reports.push(line)
    }
    this.#run = run
    this.#stream = startTransport(options, { clock, fileSystem, print })
  }

  hasReported(problem: RegExp): boolean {
    return this.reports.some(report => problem.test(report))
  }

  async log(lines: readonly Line[], padding: number): Promise<void> {
    const text = lines.map(({ id }) => `${JSON.stringify({ id, padding: 'x'.repeat(padding) })}\n`).join('')
    const stream = await this.#stream
    const startedAt = time.now
    await new Promise(resolve => stream.write(text, resolve))
    if (time.now - startedAt >= 9 * SECOND) this.#run.alarm('liveness:pino-gives-up-on-a-write')

    const isStalled = allows('pinoStalledFlush', this.hasReported(/cannot store lines/))
    for (const line of lines) line.isFlushed = !isStalled
  }

  async exit(): Promise<void> {
    const stream = await this.#stream
    await new Promise(resolve => stream.end().once('close', resolve))
    this.hasEnded = true
  }

  kill(): void {
    this.hasEnded = this.#isKilled = true
  }
}
