import { describeError, reasonOf } from '../../core/errors.js'
import { builtin } from '../../util/builtins.js'
import { oneLine } from '../../util/printable.js'
import type { Host } from './host.js'

const INTERVAL_MS = 60_000
const MAX_REASON_LENGTH = 1000

export interface Problem {
  /** The lines that it affects, apart from those in earlier reports. */
  lines: number
  /** The latest cause. */
  reason: unknown
}

/** Reports each kind of problem on stderr: the first occurrence at once, and later ones as one line per minute. */
export class Reporter {
  /** Has a key for each problem that was reported less than a minute ago, and a value if it has occurred again. */
  readonly #held = new Map<string, Problem | undefined>()
  readonly #host: Host

  constructor(host: Host) {
    this.#host = host
  }

  report(message: string, { lines = 0, reason }: { lines?: number; reason?: unknown }): void {
    if (this.#held.has(message)) {
      this.#held.set(message, { lines: lines + (this.#held.get(message)?.lines ?? 0), reason })
      return
    }

    this.#print(message, { lines, reason })
    this.#held.set(message, undefined)
    this.#host.clock.setTimer(() => {
      const problem = this.#held.get(message)
      this.#held.delete(message)
      if (problem !== undefined) this.report(message, problem)
    }, INTERVAL_MS)
  }

  /** Reports the sum of several problems of one kind, if they affect any line. */
  reportSum(message: string, problems: readonly Problem[], defaultReason?: string): void {
    const lines = problems.reduce((sum, each) => sum + each.lines, 0)
    const explained = problems.find(each => each.lines > 0 && each.reason !== undefined)
    if (lines > 0) this.report(message, { lines, reason: explained?.reason ?? defaultReason })
  }

  /** Reports the lines that have not been counted in a report yet. */
  flush(): void {
    for (const [message, problem] of this.#held) if (problem?.lines) this.#print(message, problem)
    this.#held.clear()
  }

  #print(message: string, { lines, reason }: Problem): void {
    const count = lines === 0 ? '' : ` (${lines} ${lines === 1 ? 'line' : 'lines'})`
    const cause = reason === undefined ? '' : `: ${reasonOf(describeError(reason, MAX_REASON_LENGTH))}`
    this.#host.print(oneLine(`walrus-wal/pino: ${message}${count}${cause}`))
  }
}

export function printToStderr(line: string): void {
  try {
    // A worker's process.stderr writes through the main thread, which never runs again during an exit.
    builtin('fs').writeSync(2, `${line}\n`)
  } catch {
    // If stderr is closed or full, there is nowhere left to report to.
  }
}
