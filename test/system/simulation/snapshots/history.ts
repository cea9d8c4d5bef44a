// What the log holds according to a plain replay, which must have what was acknowledged, and the checks that wait for the next one.
import { type Entry, json, type Wal } from '../../../../src/index.js'
import type { Run } from '../run.js'

/** A state that an operation has seen. Each aggregate of each release has its own `salt`. */
export interface Read {
  key: string
  salt: number
  digest: number
  version?: number
}

export interface Event {
  /** The operation that appended it, and thereby its batch. */
  id: number
  n: number
  /** The first event of a batch has an address that no other has, and the states that its command has seen. */
  email?: string
  saw?: Read[]
  isStamped?: boolean
}

export const encoding = json<Event>({
  upcast(data, metadata) {
    const event = data as Event
    return event.isStamped ? { ...event, n: metadata.checksum % 1000 } : event
  },
})

export const nextDigest = (digest: number, { n }: Event, version: number, salt: number) =>
  (digest * 31 + n + version + salt) % 1_000_003

export class Replay {
  readonly entries: readonly Entry<Event>[]
  readonly #byKey = new Map<string, Entry<Event>[]>()
  readonly #deletions: readonly Entry<Event>[]

  constructor(entries: readonly Entry<Event>[], deletions: readonly Entry<Event>[]) {
    this.entries = entries
    this.#deletions = deletions
    for (const entry of entries) {
      if (!this.#byKey.get(entry.key!)?.push(entry)) this.#byKey.set(entry.key!, [entry])
    }
  }

  /** Returns undefined if the log has lost the first entries of the key. */
  stateAt(index: number, key: string, salt: number): { digest: number; version: number } | undefined {
    const own = (this.#byKey.get(key) ?? []).filter(entry => entry.index <= index)
    const version = own.at(-1)?.version ?? 0
    const first = own.findLast(entry => entry.firstVersion !== undefined)?.firstVersion ?? 1
    const live = own.filter(entry => entry.version! >= first)
    if (live.length !== version - first + 1) return undefined
    return { version, digest: live.reduce((digest, entry) => nextDigest(digest, entry.data, entry.version!, salt), 0) }
  }

  isCurrentAt(index: number, { key, salt, digest, version }: Read): boolean {
    const state = this.stateAt(index, key, salt)
    if (state?.digest !== digest) return false
    // A key can end with a deletion that was erased, if the later one that erased it was truncated.
    const isDeleted = state.version === 0 && this.#deletions.some(one => one.key === key && one.version === version)
    return isDeleted || state.version === (version ?? state.version)
  }

  /** `from`, and the ends of the later batches up to `to`. */
  moments(from: number, to: number): number[] {
    const { entries } = this
    const ends = entries.filter(
      ({ index, data }, i) => index > from && index <= to && entries[i + 1]?.data.id !== data.id,
    )
    return [from, ...ends.map(({ index }) => index)]
  }
}

export class History {
  /** The operations that were refused, and must have appended nothing. */
  readonly refused = new Set<number>()
  /** The entries that have deleted a key, even if they have left the log since. */
  readonly deletions: Entry<Event>[] = []
  /** The last batch that was created. */
  lastId = 0
  readonly #run: Run
  #checks: ((replay: Replay) => void)[] = []
  /** The operations that have succeeded, by the index of their last entry. Unlike a check, they outlast a crash. */
  readonly #acknowledged = new Map<number, number>()
  /** Odd while entries are being removed. */
  #rewrites = 0
  /** The commands up to this index may have seen entries that are gone. */
  #judgedIndex = 0

  constructor(run: Run) {
    this.#run = run
  }

  /** Call this when an operation starts. It returns a function that queues a check, unless entries were removed since. */
  observe(): (check: (replay: Replay) => void) => void {
    const rewrites = this.#rewrites
    return check => {
      if (rewrites === this.#rewrites && rewrites % 2 === 0) this.#checks.push(check)
    }
  }

  /** Call this when an operation starts. It returns a function that records its success, unless entries were removed since. */
  expectStored(id: number): (lastIndex: number) => void {
    const rewrites = this.#rewrites
    return lastIndex => {
      if (rewrites === this.#rewrites && rewrites % 2 === 0) this.#acknowledged.set(lastIndex, id)
    }
  }

  /** The log may lose the entries in this range. */
  release(firstIndex: number, lastIndex = Infinity): void {
    for (const index of this.#acknowledged.keys())
      if (firstIndex <= index && index <= lastIndex) this.#acknowledged.delete(index)
  }

  /** Runs a step that removes entries. `work` resolves with the index at which the log then ends. */
  async rewrite(work: () => Promise<number>): Promise<void> {
    this.#checks = []
    this.#rewrites++
    this.#judgedIndex = await work()
    this.#rewrites++
  }

  async audit(wal: Wal<Event>): Promise<void> {
    const checks = this.#checks.splice(0)
    const acknowledged = [...this.#acknowledged]
    const replay = new Replay(await wal.replay().toArray(), this.deletions)
    for (const check of checks) check(replay)

    const ids = new Map(replay.entries.map(({ index, data }) => [index, data.id]))
    for (const [index, id] of acknowledged)
      if (ids.get(index) !== id) this.#run.alarm('safety:acknowledged-entry-lost', `operation ${id} at ${index}`)

    const stored = new Set<number>()
    for (const { index, data } of replay.entries) {
      if (data.email === undefined) continue
      if (stored.has(data.id)) this.#run.alarm('snapshots:stored-twice', `operation ${data.id}`)
      if (this.refused.has(data.id)) this.#run.alarm('snapshots:stored-after-refusal', `operation ${data.id}`)
      stored.add(data.id)
      if (index > this.#judgedIndex && data.saw?.some(read => !replay.isCurrentAt(index - 1, read)))
        this.#run.alarm('snapshots:wrong-state', `the command at ${index} decided on ${JSON.stringify(data.saw)}`)
    }
    this.#judgedIndex = Math.max(this.#judgedIndex, replay.entries.at(-1)?.index ?? 0)
  }
}
