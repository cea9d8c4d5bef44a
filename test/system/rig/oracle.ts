// Judges what the hosts report. Nothing here uses the library.
import { crc32 } from 'node:zlib'
import { say } from './waiting.js'

/** The state of the view: the number of entries, and a hash of their ids that depends on their order. */
export interface State {
  count: number
  chain: number
}

export interface Failure {
  code?: string
  fenced?: boolean
  lost?: string
  message?: string
}

/** The alarms that show, without the library's help, that an acknowledged entry is gone. */
export const LOSS_ALARMS = ['an index has two entries', 'a new writer lacks acknowledged entries']

/**
 * The errors after which an entry is not stored. See "Failover and takeover" in docs/reference/jetstream.md, and for call(),
 * "Errors" in docs/guides/several-processes.md.
 */
const REFUSALS = ['WAL_NO_SPACE', 'WAL_IO', 'WAL_TIMEOUT', 'WAL_OVERLOADED']

/** Each entry has a unique id, `<host>:<number>`, and a host appends its entries in the order of their numbers. */
export class Oracle {
  readonly alarms = new Set<string>()
  readonly counts = { acknowledged: 0, read: 0, states: 0, answers: 0, refused: 0, unknown: 0, writers: 0 }
  /** The highest index that any host has acknowledged. */
  acknowledged = 0
  /** The id at each index, from whoever saw it first. */
  readonly #ids: string[] = []
  readonly #indexes = new Map<string, number>()
  /** The hash of the first n ids. */
  readonly #chains = [0]
  /** A state can arrive before the entries that it includes. */
  #uncheckedStates: (State & { host: string })[] = []
  readonly #refused = new Set<string>()
  readonly #delivered = new Map<string, number>()

  alarm(kind: string, detail: string): void {
    if (!this.alarms.has(kind)) say(`ALARM ${kind}: ${detail}`)
    this.alarms.add(kind)
  }

  onOpened(lastIndex: number, host: string): void {
    this.counts.writers++
    if (lastIndex < this.acknowledged)
      this.alarm('a new writer lacks acknowledged entries', `${host} has ${lastIndex} of ${this.acknowledged}`)
  }

  onAcknowledged(firstIndex: number, ids: string[], host: string): void {
    for (const [i, id] of ids.entries()) this.#see(firstIndex + i, id, host)
    this.acknowledged = Math.max(this.acknowledged, firstIndex + ids.length - 1)
    this.counts.acknowledged += ids.length
  }

  onRejected(ids: string[], { code, fenced }: Failure): void {
    const isRefused = fenced || REFUSALS.includes(code!)
    this.counts[isRefused ? 'refused' : 'unknown'] += ids.length
    if (!isRefused) return
    for (const id of ids) {
      this.#refused.add(id)
      if (this.#indexes.has(id)) this.alarm('a refused entry is stored', id)
    }
  }

  /** A reader may repeat entries after a restart, but never skip one. */
  onRead(reader: string, entries: [index: number, id: string][]): void {
    for (const [index, id] of entries) {
      const last = this.#delivered.get(reader) ?? index - 1
      if (index > last + 1) this.alarm('a reader has skipped entries', `${reader} went from ${last} to ${index}`)
      this.#delivered.set(reader, Math.max(last, index))
      this.#see(index, id, reader)
    }
    this.counts.read += entries.length
  }

  /** The index that both consumers have reached. */
  get consumed(): number {
    return Math.min(this.#delivered.get('local') ?? 0, this.#delivered.get('remote') ?? 0)
  }

  /** `owed` entries were acknowledged before the query. */
  onAnswer(state: State, owed: number, host: string): void {
    this.counts.answers++
    if (state.count < owed) this.alarm('an answer is stale', `${host} has ${state.count} of ${owed}`)
    this.onState(state, host)
  }

  onState(state: State, host: string): void {
    this.#uncheckedStates.push({ ...state, host })
    this.#checkStates()
  }

  /** Call once the consumers have read everything. */
  finish(): void {
    const lastNumbers = new Map<string, number>()
    for (let index = 1; index <= this.acknowledged; index++) {
      const id = this.#ids[index]
      if (id === undefined) this.alarm('nobody has seen an entry', String(index))
      const [host = '', number] = id?.split(':') ?? []
      if (Number(number) <= (lastNumbers.get(host) ?? 0)) this.alarm('entries are out of order', id!)
      lastNumbers.set(host, Number(number))
    }

    this.#checkStates()
    const [unchecked] = this.#uncheckedStates
    if (unchecked !== undefined) this.alarm('a state has unknown entries', JSON.stringify(unchecked))
  }

  #see(index: number, id: string, witness: string): void {
    const known = (this.#ids[index] ??= id)
    if (known !== id) {
      this.alarm('an index has two entries', `${index} was ${known}, and ${witness} has ${id}`)
      return
    }
    if ((this.#indexes.get(id) ?? index) !== index) this.alarm('an entry is stored twice', id)
    if (this.#refused.has(id)) this.alarm('a refused entry is stored', id)
    this.#indexes.set(id, index)
  }

  #checkStates(): void {
    const chains = this.#chains
    for (let n = chains.length; this.#ids[n] !== undefined; n++) chains.push(crc32(this.#ids[n]!, chains[n - 1]))

    for (const { count, chain, host } of this.#uncheckedStates) {
      if (count >= chains.length) continue
      if (chain !== chains[count]) this.alarm('a state is not the fold of a prefix', `${host} at ${count}`)
      this.counts.states++
    }
    this.#uncheckedStates = this.#uncheckedStates.filter(({ count }) => count >= chains.length)
  }
}
