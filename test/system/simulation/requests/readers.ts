// Clients that read through any server, and resume through another. Each gets every entry once, in order, or an error.
import type { SharedWal } from '../../../../src/extensions/shared/index.js'
import type { Entry } from '../../../../src/index.js'
import type { Random } from '../../../helpers/random.js'
import { type Delivered, WAYS } from '../../../helpers/readers/ways.js'
import type { Run } from '../run.js'
import { clock, SECOND, sleep } from '../time.js'
import { requestFeed } from '../world/event-source.js'
import { type Cluster, codeOf, RETRY_MS, type Server } from './cluster.js'

/** The keys of the first upload start with this. So does that of the two records below. */
export const PREFIX = 'u0'
/** A record that truncateAfter() removes, and the one at which every reader stops. */
export const [DOOMED, LAST] = ['doomed', 'last']
/** A slow reader would otherwise need minutes for a flood. */
const PAUSES_END_AT = 15 * SECOND

export interface ReaderPlan {
  at: number
  /** `feed` is an EventSource on sendEvents(). */
  way: 'iterator' | 'chunks' | 'readable' | 'ndjson' | 'observe' | 'feed'
  /** It polls with replays. */
  polls?: true | undefined
  fromEnd?: true | undefined
  keyPrefix?: typeof PREFIX | undefined
  chunkMaxEntries?: number | undefined
  /** The pause after each delivery. */
  pauseMs?: number | undefined
  /** For a feed. See `FeedClient`. */
  breaksAfter?: number | undefined
}

/** What a client has received from one start on, through any number of servers. */
interface Read {
  readonly from: 'start' | 'end'
  readonly calledAt: number
  readonly acknowledgedAtCall: number
  readonly delivered: Delivered<unknown>[]
  /** How far the log may have been trimmed before the first delivery. */
  trimmedBefore: number
  /** For each normal end: the last index that it had delivered, and the last that was acknowledged in time. */
  readonly endings: { lastIndex: number; owedIndex: number }[]
  lastEventId?: string | undefined
}

export function planReader(random: Random, times: readonly number[]): ReaderPlan {
  const way = random.pick('iterator', 'chunks', 'readable', 'ndjson', 'observe', 'feed', 'feed', 'feed')
  const polls = random.maybe(way === 'feed' ? 0 : 0.25, true)
  return {
    at: Math.max(0, random.pick(0, ...times) + random.pick(-300, -1, 1, 30)),
    way,
    polls,
    fromEnd: random.maybe(polls ? 0 : 0.4, true),
    keyPrefix: random.maybe(0.25, PREFIX),
    chunkMaxEntries: random.maybe(0.4, 1, 7),
    pauseMs: random.maybe(0.6, 5, 50, SECOND / 4),
    breaksAfter: random.maybe(way === 'feed' ? 0.6 : 0, 10_000, 50_000),
  }
}

export class Reader {
  /** Set by the service before it appends a DOOMED or the LAST record. */
  ending: 'cut' | 'plain' | undefined
  readonly #name: string
  readonly #plan: ReaderPlan
  readonly #cluster: Cluster
  readonly #run: Run
  readonly #reads: Read[] = []

  constructor(name: string, plan: ReaderPlan, cluster: Cluster, run: Run) {
    this.#name = name
    this.#plan = plan
    this.#cluster = cluster
    this.#run = run
  }

  /** Resolves once it has the LAST record. */
  async read(random: Random): Promise<void> {
    const isFeed = this.#plan.way === 'feed'
    let read: Read | undefined
    for (await sleep(this.#plan.at); ; await sleep(RETRY_MS)) {
      const server = await this.#cluster.connect(random)
      read ??= this.#begin()
      const outcome = await this.#connect(server, read)
      const last = read.delivered.at(-1)
      this.#run.trace(this.#name, outcome, 'after', last?.index, read.lastEventId)
      if (last?.data === LAST && (!isFeed || outcome === '204')) return

      // An index cannot tell that its entry was replaced. The id of an event can.
      const canResume = isFeed ? read.lastEventId !== undefined : last !== undefined && last.data !== DOOMED
      if (!canResume || outcome === 'WAL_TRUNCATED' || outcome === '410') read = undefined
    }
  }

  #begin(): Read {
    const { acknowledgedIndex: acknowledgedAtCall, trimmedBefore } = this.#cluster
    const from = this.#plan.fromEnd && this.ending === undefined ? 'end' : 'start'
    const read: Read = { from, calledAt: clock.now, acknowledgedAtCall, delivered: [], trimmedBefore, endings: [] }
    this.#reads.push(read)
    return read
  }

  /** Resolves with 'ended', an error code or an HTTP status, and judges that outcome. */
  async #connect(server: Server, read: Read): Promise<string> {
    const cluster = this.#cluster
    const { polls } = this.#plan
    const { acknowledgedIndex } = cluster
    const [startedAt, countBefore] = [clock.now, read.delivered.length]
    const received = this.#receive(server, server.wal!, read).catch(codeOf)
    const outcome = await Promise.race([server.exit.promise, received])
    const last = read.delivered.at(-1)
    if (last === undefined) read.trimmedBefore = cluster.trimmedBefore
    const owedIndex = polls ? acknowledgedIndex : (server.acknowledgedAtClose ?? 0)
    if (outcome === 'ended') read.endings.push({ lastIndex: last?.index ?? 0, owedIndex })

    const isTruncated = this.ending === 'cut' || cluster.trimmedBefore > (last?.index ?? 0) + 1
    const isExplained = {
      200: true,
      204: last?.data === LAST,
      410: isTruncated,
      WAL_TRUNCATED: isTruncated,
      AbortError: last?.data === LAST,
      ended: polls || server.acknowledgedAtClose !== undefined || last?.data === LAST,
      // Only the start of a read needs an owner.
      ...(read.delivered.length > countBefore && { WAL_TIMEOUT: false }),
    }[outcome]
    if (!(isExplained ?? cluster.explains(outcome, server, startedAt)))
      this.#run.alarm(`error:reader:${outcome}`, this.#name)
    return outcome
  }

  async #receive({ process }: Server, wal: SharedWal<unknown>, read: Read): Promise<string> {
    const { way, polls, keyPrefix, chunkMaxEntries, pauseMs, breaksAfter = Infinity } = this.#plan
    const { delivered, from, lastEventId } = read
    const options = { from, ...(keyPrefix && { keyPrefix }), ...(chunkMaxEntries && { chunkMaxEntries }) }
    const pause = () => (pauseMs !== undefined && clock.now < PAUSES_END_AT ? sleep(pauseMs) : undefined)
    const abort = new AbortController()
    const add = ({ index, data }: Delivered<unknown>) => {
      if (process.isDead || abort.signal.aborted) return
      if (delivered.push({ index, data }) === 1) read.trimmedBefore = this.#cluster.trimmedBefore
      if (data === LAST && way !== 'feed') abort.abort()
    }

    if (way === 'feed') {
      const onEvent = (id: string | undefined, line: string | undefined) => {
        if (line !== undefined) add(JSON.parse(line))
        if (!process.isDead) read.lastEventId = id ?? read.lastEventId
      }
      const until = ({ data }: Entry<unknown>) => data === LAST
      return String(await requestFeed(wal, { ...options, until }, { lastEventId, breaksAfter, onEvent, pause }))
    }

    const take = (entries: readonly Delivered<unknown>[]) => {
      entries.forEach(add)
      return pause()
    }
    const start = delivered.length === 0 ? from : delivered.at(-1)!.index + 1
    await WAYS[way](wal, { ...options, from: start, live: !polls, signal: abort.signal }, { take })
    return 'ended'
  }

  /** `log` has every entry, also those that were trimmed. */
  check(log: readonly Entry<unknown>[]): void {
    const { sentAt } = this.#cluster
    const selected = log.filter(({ key }) => key!.startsWith(this.#plan.keyPrefix ?? ''))
    for (const { from, calledAt, acknowledgedAtCall, delivered, trimmedBefore, endings } of this.#reads) {
      const alarm = (name: string, index: number) =>
        this.#run.alarm(`safety:shared-reader:${name}`, `${this.#name} from ${from} at ${calledAt} ms: entry ${index}`)

      const stored = new Map(selected.map(({ index, data }) => [index, data]))
      let previous = from === 'end' ? acknowledgedAtCall : 0
      for (const { index, data } of delivered) {
        if (index <= previous || (data !== DOOMED && data !== stored.get(index))) alarm('wrong-entry', index)
        previous = index
      }

      const kept = delivered.filter(({ data }) => data !== DOOMED)
      const received = new Set(kept.map(({ index }) => index))
      const firstOwed = from === 'start' ? trimmedBefore : log.find(({ data }) => sentAt.get(data)! > calledAt)?.index
      const first = Math.min(firstOwed ?? Infinity, kept[0]?.index ?? Infinity)
      for (const { index } of selected.filter(entry => entry.index >= first)) {
        if (index < (kept.at(-1)?.index ?? 0) && !received.has(index)) alarm('skipped-entry', index)
        if (endings.some(({ lastIndex, owedIndex }) => index > lastIndex && index <= owedIndex))
          alarm('early-end', index)
      }
    }
  }
}
