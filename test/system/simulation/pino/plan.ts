import type { PinoTransportOptions } from '../../../../src/extensions/pino/index.js'
import type { Random } from '../random.js'
import { MINUTE, SECOND } from '../time.js'
import type { SinkFault } from '../world/sink.js'

/** Processes that log through the pino transport into one directory. */
export interface Plan {
  options?: Omit<PinoTransportOptions, 'directory' | 'url'>
  diskLatencyMs?: number | undefined
  sinkLatencyMs?: number | undefined
  /** The status of a refusal, instead of 400. */
  refusesWith?: number | undefined
  /** Faults that the sink has until it is mended at the end. */
  traits?: SinkFault[]
  steps: Step[]
  /** How long the sink keeps its traits after one process has sent the backlog. */
  refusesForMs?: number | undefined
  /** Once everything is delivered, short jobs run with this pause between them. */
  jobPauseMs?: number | undefined
}

/** A step that names a process starts it if it is not running. */
export type Step =
  | { kind: 'log'; process: number; lines: number; padding?: number | undefined }
  | { kind: 'exit'; process: number }
  | { kind: 'wait'; ms: number }
  | { kind: 'outage'; fault: SinkFault; ms: number }
  /** Ends all processes. */
  | { kind: 'crash' | 'kill' }
  /** The next fsync of a buffer fails, and with it that log. */
  | { kind: 'failSync' }
  /** The fsyncs of the first buffer's refused lines take this long. Only for stored scenarios, just before a crash. */
  | { kind: 'stallRefused'; ms: number }
  | { kind: 'fill'; freeBytes: number; ms: number }
  | { kind: 'damage'; what: 'bit' | 'sector' | 'checkpoint' }

export function generatePlan(random: Random): Plan {
  const options = {
    maxBytes: random.maybe(0.35, 1 << 18, 1 << 20),
    lingerMs: random.maybe(0.3, 1, 5 * SECOND),
    exitTimeoutMs: random.maybe(0.4, 0, 5 * SECOND, MINUTE),
    maxAgeMs: random.maybe(0.15, 30 * SECOND, 3 * MINUTE),
    chunkMaxEntries: random.maybe(0.3, 1, 8, 100),
    handlerTimeoutMs: random.maybe(0.3, 2 * SECOND),
  }
  const traits = random.some(
    0.3,
    { kind: 'poison', every: random.pick(7, 50) },
    { kind: 'age', olderThanMs: random.pick(MINUTE, 2 * MINUTE) },
    { kind: 'size', maxEntries: random.pick(5, 40), status: random.pick(413, 400) },
  )

  // Each run has only some kinds of trouble, because every loss that is allowed can hide one that is not.
  const troubles = random.some(0.3, 'crash', 'kill', 'fill', 'damage', 'failSync')
  const processes = random.pick(1, 2, 3)
  const step = (): Step => {
    const process = random.below(processes)
    const kind = random.pick('log', 'log', 'log', 'wait', 'wait', 'outage', 'exit', ...troubles)
    const ms = random.pick(100, 700, 2 * SECOND, 40 * SECOND, 150 * SECOND)
    switch (kind) {
      case 'log':
        if (random.chance(0.03)) return { kind, process, lines: 1, padding: 600_000 }
        return { kind, process, lines: random.pick(1, 3, 20, 100), padding: random.maybe(0.4, 200, 3000) }
      case 'exit':
        return { kind, process }
      case 'wait':
        return { kind, ms }
      case 'outage':
        return { kind, fault: outage(random), ms: 2 * ms }
      case 'fill':
        return { kind, freeBytes: random.pick(0, 20_000), ms }
      case 'damage':
        return { kind, what: random.pick('bit', 'sector', 'checkpoint') }
      default:
        return { kind }
    }
  }

  return {
    options,
    diskLatencyMs: random.maybe(0.5, 0.2, 5, 5, 50),
    sinkLatencyMs: random.pick(1, 30, 300),
    refusesWith: random.maybe(0.4, 403, 413, 422),
    traits,
    steps: Array.from({ length: 5 + random.below(25) }, step),
    refusesForMs: random.maybe(0.3, 5 * MINUTE),
    jobPauseMs: random.maybe(0.3, 1, 2 * SECOND, MINUTE),
  }
}

function outage(random: Random): SinkFault {
  return random.pick(
    { kind: 'down' },
    { kind: 'down', status: random.pick(401, 404, 500) },
    { kind: 'store-then-fail', probability: 0.6 },
    { kind: 'refuse' },
    { kind: 'refuse' },
    { kind: 'hang' },
    { kind: 'flaky', probability: 0.6 },
    { kind: 'rate', intervalMs: 2 * SECOND, sendsRetryAfter: random.chance(0.5) },
  )
}
