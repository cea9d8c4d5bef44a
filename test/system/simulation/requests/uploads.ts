// Clients that write streams through any server, and start again after a failure. The log must bear out each report.
import { pipeline } from 'node:stream/promises'
import { from } from 'rxjs'
import type { SharedWal } from '../../../../src/extensions/shared/index.js'
import type { Entry, StreamReport } from '../../../../src/index.js'
import { appendTo } from '../../../../src/rxjs.js'
import type { Random } from '../../../helpers/random.js'
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { after, clock, SECOND, sleep } from '../time.js'
import { type Cluster, codeOf, RETRY_MS } from './cluster.js'

const PRODUCER_WAYS = ['numbered', 'lines', 'positions'] as const
/** After these outcomes, the log can have more than the report says. */
const UNCERTAIN = ['ECONNRESET', 'WAL_OUTCOME_UNKNOWN', 'WAL_FAILED', 'WAL_IO']
const CONFLICT = 'WAL_WRONG_EXPECTED_VERSION'

export interface UploadPlan {
  at: number
  /**
   * - `numbered` and `lines` have a producer, and send everything again. `positions` resumes at lastSequence().
   * - `entries` and `appendTo` have none, so each attempt sends records of its own.
   */
  way: (typeof PRODUCER_WAYS)[number] | 'entries' | 'appendTo'
  count: number
  /** The pause after every fifth record. */
  pauseMs?: number | undefined
  /** Aborts the first attempt. */
  abortAfterMs?: number | undefined
  /** With a producer: when a second client starts to send the same records. */
  rivalAfterMs?: number | undefined
  /** Without one: the owner refuses the record at this offset, after later ones were sent. */
  conflictAt?: number | undefined
}

interface Attempt {
  readonly key: string
  /** The offset of the first record that it has sent. */
  offset: number
  report: StreamReport
  /** `'ok'` or an error code. */
  outcome?: string
  /** Whether the owner may have stored chunks without an answer. An abort or close() can hide such an outcome. */
  mayLackAnswers?: boolean
}

const hasProducer = (way: string) => PRODUCER_WAYS.some(other => other === way)
const recordOf = (key: string, offset: number) => `${key}/${offset}`.padEnd(offset < 200 ? (offset % 7) * 200 : 0)

/** Most uploads are under way at one of these times. */
export function planUpload(random: Random, times: readonly number[], isDiskSlow: boolean): UploadPlan {
  const way = random.pick(...PRODUCER_WAYS, 'entries', 'entries', 'appendTo')
  // A flood fills the window of its process. On a slow disk, appendTo() and close() would time out behind it.
  const isFlood = random.chance(0.07) && way !== 'appendTo' && !isDiskSlow
  const count = isFlood ? 2300 : random.pick(5, 40, 120)
  return {
    at: Math.max(0, random.pick(...times) - random.pick(0, 5, 50, 400)),
    way,
    count,
    pauseMs: random.maybe(isFlood ? 0 : 0.9, 1, 20, 100),
    abortAfterMs: random.maybe(0.15, 0, 10, 300),
    rivalAfterMs: random.maybe(hasProducer(way) && !isFlood ? 0.3 : 0, 0, 100, SECOND),
    conflictAt: random.maybe(hasProducer(way) ? 0 : 0.3, 1 + random.below(count - 1)),
  }
}

export class Upload {
  readonly #name: string
  readonly #plan: UploadPlan
  readonly #cluster: Cluster
  readonly #run: Run
  readonly #attempts: Attempt[] = []

  constructor(name: string, plan: UploadPlan, cluster: Cluster, run: Run) {
    this.#name = name
    this.#plan = plan
    this.#cluster = cluster
    this.#run = run
  }

  async send(random: Random): Promise<void> {
    const { at, rivalAfterMs } = this.#plan
    const delays = rivalAfterMs === undefined ? [at] : [at, at + rivalAfterMs]
    await Promise.all(delays.map(delayMs => sleep(delayMs).then(() => this.#sendUntilDone(random))))
  }

  async #sendUntilDone(random: Random): Promise<void> {
    const cluster = this.#cluster
    const { way, abortAfterMs, rivalAfterMs, conflictAt } = this.#plan
    for (; ; await sleep(RETRY_MS)) {
      const server = await cluster.connect(random)
      const startedAt = clock.now
      const key = hasProducer(way) ? this.#name : `${this.#name}.${this.#attempts.length}`
      const report = { committedEntries: 0, skippedChunks: 0, firstIndex: undefined, lastIndex: undefined }
      const attempt: Attempt = { key, offset: 0, report }
      const abort = new AbortController()
      if (this.#attempts.push(attempt) === 1 && abortAfterMs !== undefined) after(abortAfterMs, () => abort.abort())

      const written = this.#write(server.wal!, attempt, abort.signal).then(() => 'ok', codeOf)
      const outcome = await Promise.race([server.exit.promise, written])
      const { committedEntries, skippedChunks, firstIndex, lastIndex } = attempt.report
      Object.assign(attempt, { outcome, report: { committedEntries, skippedChunks, firstIndex, lastIndex } })
      attempt.mayLackAnswers =
        UNCERTAIN.includes(outcome) ||
        (outcome === 'WAL_CLOSED' && startedAt <= cluster.pausedUntil) ||
        // A conflict can overtake the answers to earlier chunks, which wait for the watermark. The owner can die in between.
        (outcome === CONFLICT && cluster.wasTroubled(startedAt)) ||
        (outcome === 'AbortError' && cluster.wasTroubled(startedAt))
      this.#run.trace('upload', attempt)
      if (outcome === 'ok' || (outcome === CONFLICT && conflictAt !== undefined)) return

      const isExplained = {
        AbortError: abort.signal.aborted,
        // The owner may not know yet that the previous attempt has ended.
        WAL_PRODUCER_ACTIVE:
          rivalAfterMs !== undefined || (this.#attempts.length > 1 && cluster.wasTroubled(startedAt)),
        WAL_MISMATCH: rivalAfterMs !== undefined,
        WAL_TRUNCATED: way === 'appendTo' && cluster.trimmedBefore > 1,
      }[outcome]
      if (!(isExplained ?? cluster.explains(outcome, server, startedAt)))
        this.#run.alarm(`error:upload:${outcome}`, key)
    }
  }

  async #write(wal: SharedWal<unknown>, attempt: Attempt, signal: AbortSignal): Promise<void> {
    const { way, conflictAt } = this.#plan
    const { key } = attempt
    const producer = { id: key }
    const toEntry = (data: string, offset: number) => ({ data, expectedVersion: offset === conflictAt ? 0 : undefined })
    const store = (options: object, toChunk: (record: string, offset: number) => unknown) => {
      const sink = wal.writable({ key, signal, ...options })
      this.#cluster.reports.push((attempt.report = sink))
      return pipeline(this.#chunks(attempt, toChunk), sink).finally(() => sink.settled())
    }

    if (way === 'numbered') return store({ producer }, record => record)
    if (way === 'lines') return store({ input: 'lines', producer }, record => `"${record}"\n`)
    if (way === 'entries') return store({ input: 'entry' }, toEntry)
    if (way === 'positions') {
      attempt.offset = Number((await wal.lastSequence(key)) ?? 0)
      const toBatch = (data: string, sequence: number) => ({ entries: [{ data }], producer: { id: key, sequence } })
      return store({ input: 'batch' }, toBatch)
    }

    const report = { ...attempt.report }
    this.#cluster.reports.push((attempt.report = report))
    await from(this.#chunks(attempt, toEntry))
      .pipe(appendTo(wal, { input: 'entry', key, signal }))
      .forEach(({ index, data }) => {
        if (data !== recordOf(key, report.committedEntries++)) this.#run.alarm('safety:upload:false-report', key)
        report.firstIndex ??= index
        report.lastIndex = index
      })
  }

  async *#chunks<T>({ key, offset: first }: Attempt, toChunk: (record: string, offset: number) => T) {
    const { count, pauseMs } = this.#plan
    const { sentAt } = this.#cluster
    for (let offset = first; offset < count; offset++) {
      const record = recordOf(key, offset)
      if (!sentAt.has(record)) sentAt.set(record, clock.now)
      yield toChunk(record, offset)
      if (pauseMs !== undefined && offset % 5 === 4) await sleep(pauseMs)
    }
  }

  /** `log` has every entry, also those that were trimmed. */
  check(log: readonly Entry<unknown>[]): void {
    const { way, count, conflictAt = count } = this.#plan
    for (const { key, offset, report, outcome, mayLackAnswers = false } of this.#attempts) {
      const own = log.filter(entry => entry.key === key)
      const alarm = (name: string) =>
        this.#run.alarm(`safety:upload:${name}`, `${key}: ${outcome}, ${JSON.stringify(report)}, ${own.length} stored`)

      if (own.length > conflictAt || own.some(({ data }, i) => data !== recordOf(key, i))) alarm('not-a-prefix')
      if ((outcome === 'ok' && own.length < count) || (outcome === CONFLICT && own.length < conflictAt))
        alarm('false-success')

      const { committedEntries, skippedChunks, firstIndex, lastIndex } = report
      const reported = own.filter(({ index }) => index >= firstIndex! && index <= lastIndex!)
      const isTrue = reported[0]?.index === firstIndex && reported.at(-1)?.index === lastIndex
      if (!isTrue || reported.length < committedEntries) alarm('false-report')

      // Another attempt can have stored the rest of a producer, and appendTo() can fail before it emits an entry.
      const start = offset + skippedChunks
      const hasGap = committedEntries > 0 && own[start + committedEntries - 1]?.index !== lastIndex
      const lacksEnd = (way === 'entries' || outcome === 'ok') && start + committedEntries !== own.length
      if ((hasGap || lacksEnd) && !allows('unconfirmedChunks', mayLackAnswers)) alarm('unreported-entries')
    }
  }
}
