/*
 * Stores how far each file has been read, as a producer of the log. What identifies the file is in the producer's id, so
 * the producer is replaced when that changes. Its sequence is the offset, followed by 24 bits of a checksum.
 */
import type { LogBackend } from '../core/backend.js'
import { MAX_PRODUCERS, type ProducerLease } from '../core/keys.js'
import type { EntryInput } from '../core/types/entries.js'
import { abortable } from '../util/abort.js'
import { systemClock } from '../util/clock.js'

/** See identity.ts. */
export interface Progress {
  inode: string
  stem: string
  head: string
  marks: string
  offset: number
  check: number
}

export interface Position extends Progress {
  readonly number: number
  /** Undefined until the position is stored. */
  producer?: string
  /** When its file was last known to exist, if that was during this call. */
  seenAt?: number
}

export const MAX_FILES = 900
/** What the application and the other names can count on, and what replacing a producer needs. */
const SPARE_PRODUCERS = 64
/** Beyond this many positions of missing files, each new file evicts two, so that other names have room too. */
const KEPT_MISSING = 256

export class Positions {
  readonly all = new Map<number, Position>()
  readonly byInode = new Map<string, Position>()
  readonly #log: LogBackend<unknown, never>
  readonly #signal: AbortSignal
  readonly #prefix: string
  readonly #lease: ProducerLease
  #lastNumber = 0
  /** The positions that were added since the last evict(). */
  #added = 0

  constructor(log: LogBackend<unknown, never>, name: string, signal: AbortSignal) {
    this.#log = log
    this.#signal = signal
    this.#prefix = `walrus-files:${name}`
    this.#lease = log.leaseProducer(this.#prefix)
  }

  get hasRoom(): boolean {
    return this.all.size < MAX_FILES && (this.#log.producerCount ?? 0) < MAX_PRODUCERS - SPARE_PRODUCERS
  }

  release(): void {
    this.#lease.release()
  }

  async load(producers: readonly { id: string; sequence: bigint }[]): Promise<void> {
    const positions: Position[] = []
    for (const { id, sequence } of producers) {
      if (!id.startsWith(`${this.#prefix}:`)) continue
      const [number, inode = '', stem = '', head = '', marks = ''] = id.slice(this.#prefix.length + 1).split(':')
      const [offset, check] = [Number(sequence >> 24n), Number(sequence & 0xffffffn)]
      positions.push({ number: Number(number), inode, stem, head, marks, offset, check, producer: id })
    }

    // A crash can leave both the old and the new producer of a file.
    for (const position of positions.sort((a, b) => a.number - b.number || a.offset - b.offset)) {
      const replaced = this.all.get(position.number)
      this.all.set(position.number, position)
      this.#lastNumber = position.number
      if (replaced?.producer === undefined) continue
      await this.ready()
      await this.#delete([replaced.producer])
    }
    for (const position of this.all.values()) this.byInode.set(position.inode, position)
  }

  /** It is forgotten unless append() stores it. */
  create(): Position {
    return { number: ++this.#lastNumber, inode: '', stem: '', head: '', marks: '', offset: 0, check: 0 }
  }

  async ready(): Promise<void> {
    while (this.#log.writableNeedDrain || this.#log.status === 'paused') await this.#log.drained(this.#signal)
    this.#signal.throwIfAborted()
  }

  /** Appends the entries atomically with the position after them. Call it directly after ready(). */
  async append(position: Position, next: Progress, entries: readonly EntryInput<Uint8Array>[]): Promise<void> {
    const id = [this.#prefix, position.number, next.inode, next.stem, next.head, next.marks].join(':')
    this.#log.acceptEncoded(entries, { producer: { id, sequence: (BigInt(next.offset) << 24n) | BigInt(next.check) } })

    const { producer, inode } = position
    if (this.byInode.get(inode) === position) this.byInode.delete(inode)
    this.all.set(position.number, Object.assign(position, next, { producer: id, seenAt: systemClock.monotonic() }))
    this.byInode.set(next.inode, position)
    if (producer === undefined) this.#added++
    else if (producer !== id) await this.#delete([producer])
  }

  /** Forgets the files that have been missing longest, to make room for `waiting` others. Returns how many. */
  async evict(waiting: number, findNeeded: () => ReadonlySet<Position>): Promise<number> {
    if (waiting + this.#added === 0) return 0
    const needed = findNeeded()
    for (const position of needed) position.seenAt = systemClock.monotonic()
    const missing = [...this.all.values()].filter(position => !needed.has(position))
    const count = Math.max(waiting, Math.min(2 * this.#added, missing.length - KEPT_MISSING))
    const evicted = missing.sort((a, b) => (a.seenAt ?? 0) - (b.seenAt ?? 0)).slice(0, count)
    this.#added = 0
    if (evicted.length > 0) await this.ready()
    await this.#delete(evicted.map(({ producer }) => producer!))
    for (const position of evicted) {
      this.all.delete(position.number)
      if (this.byInode.get(position.inode) === position) this.byInode.delete(position.inode)
    }
    return evicted.length
  }

  async #delete(producers: readonly string[]): Promise<void> {
    await abortable(Promise.all(producers.map(id => this.#log.deleteProducer(id))), this.#signal)
  }
}
