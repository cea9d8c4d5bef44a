// The oracle. When a promise claims that entries are stored, the disk is copied in that same microtask, as power loss or
// SIGKILL would leave it. The copy is opened later, and must bear out every claim that had been made by then.

import type { SimulatedFileSystem } from '../../../../src/extensions/testing/simulated.js'
import { type Entry, json, openWal, type Wal } from '../../../../src/index.js'
import { Violation } from '../../../helpers/model/violation.js'
import { DIRECTORY, SILENT } from '../harness.js'
import { HOLDER, KEYS, textOf, type Value, type World } from './world.js'

/** What is durable survives power loss, and what is committed survives SIGKILL. */
export type Level = 'durable' | 'committed'

export interface Claim {
  /** The call whose promise has settled. */
  by: string
  values?: readonly Value[]
  lastIndex?: number
  producer?: { id: string; sequence: number }
  /** When the call began. A tail truncation since then voids `lastIndex` and `producer`. */
  since?: number
}

interface Copy {
  disk: SimulatedFileSystem
  level: Level
  at: number
  claims: readonly Claim[]
  refused: readonly Value[]
  releasedIndex: number
}

/** A call of truncateAfter(), with the times at which it began and ended. */
interface Cut {
  index: number
  from: number
  to: number
}

/** Opening a copy is expensive, so only this share of the claims of a healthy log gets one of its own. */
const COPY_SHARE = { durable: 0.2, committed: 0.05 }

/** What one process has been told. */
export class Ledger {
  /** A logical clock. */
  now = 0
  /** The values for which the log has assigned an index. */
  readonly accepted: Value[] = []
  /** The values whose call has said that nothing was appended. */
  readonly refused: Value[] = []
  /** The keys of the committed entries, by index. */
  readonly keys = new Map<number, string | undefined>()
  readonly cuts = new Set<Cut>()
  /** The index of a truncateAfter() during which the log failed. It may be stored although `durableIndex` is higher. */
  uncertainCutIndex = Infinity
  /** Set once an I/O error has been injected. It can cost what was only committed. */
  hasFault = false
  readonly #wal: Wal<Value>
  readonly #fs: SimulatedFileSystem
  readonly #world: World
  readonly #claims: Record<Level, Claim[]> = { durable: [], committed: [] }
  readonly #copies: Copy[] = []
  readonly #createdAt = new Map<number, number>()
  readonly #indexes = new Map<number, number>()
  readonly #firstIndexAtOpen: number
  /** The first entry that was deleted, or whose log was closed, before its 'commit' event could read it. */
  #firstUnseenIndex = Infinity

  constructor(wal: Wal<Value>, fs: SimulatedFileSystem, world: World) {
    this.#wal = wal
    this.#fs = fs
    this.#world = world
    this.#firstIndexAtOpen = wal.firstIndex
    this.#learnIndexes(wal)
    wal.on('commit', range => this.#learnIndexes(range))
  }

  tick(): number {
    return ++this.now
  }

  createValues(count: number, batchSize = 1): Value[] {
    const values = this.#world.createValues(count, batchSize)
    for (const { id } of values) this.#createdAt.set(id, this.tick())
    return values
  }

  claim(level: Level, claim: Claim): void {
    const { random, releasedIndex } = this.#world
    const { status } = this.#wal
    this.#claims[level].push(claim)
    if (level === 'committed' && this.hasFault) return
    const isCritical = status !== 'open' || this.hasFault
    if (claim.by !== 'close()' && !random.chance(isCritical ? 0.5 : COPY_SHARE[level])) return

    const seed = random.chance(0.7) ? 0 : random.below(1e6)
    const disk = level === 'durable' ? this.#fs.crashImage({ seed }) : this.#fs.killImage({ seed })
    const refused = status === 'closed' && !this.hasFault ? [...this.refused] : []
    this.#copies.push({ disk, level, at: this.tick(), claims: [...this.#claims[level]], refused, releasedIndex })
  }

  /** Resolves with the number of copies. */
  async verify(): Promise<number> {
    for (const copy of this.#copies) {
      copy.disk.capacityBytes = Infinity
      const options = { encoding: json<Value>(), logger: SILENT, reserveBytes: 0, segmentMaxBytes: 16_384 }
      const log = await openWal(DIRECTORY, { ...options, fileSystem: copy.disk })
      const entries = await log.replay().toArray()
      this.#checkOrder(entries)
      this.#checkKeys(entries)
      this.#checkHead(log, copy)
      await this.#checkClaims(log, entries, copy)
      await checkKey(log, entries, KEYS[copy.at % KEYS.length]!)
      await log.close()
    }
    return this.#copies.length
  }

  #learnIndexes({ firstIndex, lastIndex }: { firstIndex: number; lastIndex: number }): void {
    for (let index = firstIndex; index <= lastIndex; index++) {
      try {
        const { data } = this.#wal.getSync(index)
        this.#indexes.set(data.id, index)
        this.keys.set(index, this.#world.keys.get(data.id))
      } catch {
        this.keys.delete(index)
        this.#firstUnseenIndex = Math.min(this.#firstUnseenIndex, index)
      }
    }
  }

  #checkOrder(entries: readonly Entry<Value>[]): void {
    const lastIds = new Map<number, number>()
    for (const [position, { data }] of entries.entries()) {
      const { id, group, endsBatch, length, text } = data
      const previous = lastIds.get(group) ?? id - 1
      if (previous !== id - 1) throw new Violation(`value ${id} follows value ${previous} of the same call`)
      if (text !== textOf(id, length)) throw new Violation(`value ${id} has changed`)
      if (!endsBatch && entries[position + 1]?.data.id !== id + 1 && !this.#world.truncatesTail)
        throw new Violation(`the batch of value ${id} is incomplete`)
      lastIds.set(group, id)
    }
  }

  #checkKeys(entries: readonly Entry<Value>[]): void {
    const { keys } = this.#world
    for (const { data, key } of entries)
      if (keys.has(data.id) && key !== keys.get(data.id)) throw new Violation(`the key of value ${data.id} has changed`)
  }

  #checkHead(log: Wal<Value>, { releasedIndex }: Copy): void {
    const holder = log.consumers().find(({ name }) => name === HOLDER)
    const limit = holder === undefined || this.#world.truncatesTail ? releasedIndex : holder.checkpointIndex
    if (log.firstIndex > limit + 1)
      throw new Violation(`the log starts at ${log.firstIndex}, but the entries after ${limit} are held`)
  }

  async #checkClaims(log: Wal<Value>, entries: readonly Entry<Value>[], copy: Copy): Promise<void> {
    const stored = new Set(entries.map(({ data }) => data.id))
    if (copy.refused.some(({ id }) => stored.has(id))) throw new Violation('a refused entry is stored')

    for (const { by, values = [], lastIndex = 0, producer, since = 0 } of copy.claims) {
      const broken = (what: string) => new Violation(`${by} reported success, but ${what} is not ${copy.level}`)
      const lost = values.find(({ id }) => !stored.has(id) && !this.#mayBeRemoved(id, log.firstIndex, copy.at))
      if (lost !== undefined) throw broken(`value ${lost.id}`)
      if (this.#cutsBetween(since, copy.at).length > 0) continue
      if (log.lastIndex < lastIndex) throw broken(`entry ${lastIndex}`)
      if (producer && ((await log.lastSequence(producer.id)) ?? 0) < producer.sequence) throw broken('its sequence')
    }
  }

  /** Whether retention or a truncation explains that a copy lacks this value. */
  #mayBeRemoved(id: number, firstIndex: number, copiedAt: number): boolean {
    const [index, createdAt] = [this.#indexes.get(id), this.#createdAt.get(id)]
    // A repeated upload skips what an earlier process has stored, even if that is deleted by now.
    if (index === undefined && createdAt === undefined && this.#firstIndexAtOpen > 1) return true
    if ((index ?? this.#firstUnseenIndex) < firstIndex) return true
    return this.#cutsBetween(createdAt ?? 0, copiedAt).some(cut => (index ?? Infinity) > cut.index)
  }

  #cutsBetween(from: number, to: number): Cut[] {
    return [...this.cuts].filter(cut => cut.from < to && cut.to > from)
  }
}

async function checkKey(log: Wal<Value>, entries: readonly Entry<Value>[], key: string): Promise<void> {
  const expected = entries.filter(entry => entry.key === key)
  const firstVersion = (await log.version(key)) - expected.length + 1
  if (expected.some(({ version }, position) => version !== firstVersion + position))
    throw new Violation(`the versions of key ${key} do not count up to version()`)
  const found = await log.replay({ key, from: log.firstIndex }).toArray()
  if (found.map(({ index }) => index).join() !== expected.map(({ index }) => index).join())
    throw new Violation(`a read of key ${key} differs from a replay`)
}
