// Runs a random application, and records what it stored and how far each reader got.
import assert from 'node:assert/strict'
import { cpSync, mkdirSync, rmSync } from 'node:fs'
import { basename, join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { directoryStore, shipWal, type WalShipper } from '../../../src/extensions/ship/index.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import {
  type AppendOptions,
  type ConsumerOptions,
  followWal,
  json,
  openWal,
  readModel,
  type Wal,
  type WalFollower,
  type WalOptions,
} from '../../../src/index.js'

/** `id` and `end` locate the entry in its segment. A deletion has neither. */
export interface Item {
  id?: string
  pad?: string
  end?: string
}

export interface StoredEntry {
  index: number
  data: Item
  key: string | undefined
  version: number | undefined
  isDeletion?: true
}

export const encoding = json<Item>()
export const logger = { debug() {}, info() {}, warn() {}, error() {} }

export function pick<T>(random: Random, list: readonly T[]): T {
  return list[random.below(list.length)]!
}

export function remove(path: string): void {
  rmSync(path, { recursive: true, force: true })
}

export function copy(from: string, to: string): void {
  remove(to)
  cpSync(from, to, { recursive: true, filter: path => !/reserve-|\.tmp$/.test(path) })
}

/** A read model with one row for each entry. */
export function openView(wal: Wal<Item>, path: string, { skipGaps = false } = {}) {
  const database = new DatabaseSync(path)
  database.exec('PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS seen (id, key)')
  const add = database.prepare('INSERT INTO seen VALUES (?, ?)')
  const drop = database.prepare('DELETE FROM seen WHERE key = ?')
  const model = readModel(wal, 'seen-1', {
    database,
    tables: ['seen'],
    skipGaps,
    apply: ({ data, key }) => data.id !== undefined && add.run(data.id, key ?? null),
    onDelete: key => drop.run(key),
  })
  const rows = database.prepare('SELECT id FROM seen')
  return { database, model, ids: () => rows.all().map(({ id }) => String(id)) }
}

/** Delivers up to the log's end, stores the checkpoint, and returns the indexes. */
export async function consume(wal: WalFollower<Item>, name: string, options?: ConsumerOptions): Promise<number[]> {
  const consumer = wal.consumer(name, options)
  const { lastIndex } = wal
  const indexes: number[] = []
  try {
    if (consumer.checkpointIndex === lastIndex) return indexes
    for await (const chunk of consumer.chunks({ signal: AbortSignal.timeout(60_000) })) {
      indexes.push(...chunk.map(({ index }) => index))
      if (chunk.lastIndex >= lastIndex) break
    }
    await consumer.checkpoint(lastIndex)
    return indexes
  } finally {
    await consumer.close().catch(() => {})
  }
}

/**
 * Idempotent requests, keyed streams, a producer, deletions with compact(), a read model, a consumer and a follower's
 * consumer. It leaves `base`, an `old` copy of it, `archive`, `views.db` and `follower` in its folder.
 */
export class Application {
  readonly setup: { format: 'binary' | 'ndjson'; gzip: boolean; retention: boolean; archive: boolean; crash: boolean }
  /** Without background work, which would change the files under the oracle. */
  readonly options: WalOptions & { encoding: typeof encoding }
  /** Entry 1 comes first. */
  readonly entries: StoredEntry[] = []
  /** The producer's batches. Sequence 1 comes first. */
  readonly batches: Item[][] = []
  readonly erased = new Set<number>()
  /** The last index that each reader has processed. */
  readonly readTo = { view: 0, mailer: 0, search: 0 }
  /** Where the archive ends. */
  shipped = { index: 0, segment: '', bytes: 0 }
  firstIndex = 1

  readonly #folder: string
  readonly #random: Random
  readonly #people: string[] = []
  #count = 0
  #wal!: Wal<Item>
  #view!: ReturnType<typeof openView>
  #shipper: WalShipper | undefined

  constructor(folder: string, seed: number) {
    const random = new Random(seed)
    const format = random.chance(0.15) ? 'ndjson' : 'binary'
    this.#folder = folder
    this.#random = random
    this.setup = {
      format,
      gzip: random.chance(0.25),
      retention: random.chance(0.3),
      archive: random.chance(0.6),
      crash: random.chance(0.5),
    }
    this.options = { encoding, logger, format, segmentMaxBytes: 40_000, reserveBytes: 0 }
  }

  path(...names: string[]): string {
    return join(this.#folder, ...names)
  }

  /** The entries that retention has not deleted. */
  get live(): StoredEntry[] {
    return this.entries.slice(this.firstIndex - 1)
  }

  /** The last version of each key in the log. */
  get versions(): Map<string, number> {
    return new Map(this.live.flatMap(({ key, version }) => (key === undefined ? [] : [[key, version!]])))
  }

  async run(): Promise<void> {
    const random = this.#random
    mkdirSync(this.path('archive'), { recursive: true })
    await this.#start()
    await this.#store({ key: 'account-0' })
    await this.#catchUp()
    await this.#mail()

    const steps = 120 + random.below(120)
    const oldAt = 10 + random.below(steps - 10)
    for (let step = 0; step < steps; step++) {
      await this.#step()
      if (step !== oldAt) continue
      await this.#stop()
      copy(this.path('log'), this.path('old'))
      await this.#start()
    }
    if (random.chance(0.6)) await this.#catchUp()
    if (random.chance(0.5)) await this.#mail()
    await this.#stop()
    await this.#finish()
  }

  async #step(): Promise<void> {
    const kind = this.#random.below(100)
    if (kind < 30) await this.#request()
    else if (kind < 50) await this.#store({ key: `account-${this.#random.below(4)}` })
    else if (kind < 72) await this.#import()
    else if (kind < 80) await this.#addPerson()
    else if (kind < 85) await this.#deletePerson()
    else if (kind < 87) await this.#compact()
    else if (kind < 91) await this.#catchUp()
    else if (kind < 95) await this.#mail()
    else if (kind < 97) await this.#shipper?.flush()
    else if (kind < 99) await this.#stop().then(() => this.#start())
  }

  /** Appends a few entries that are never shipped. A crash is a copy of the open log. */
  async #finish(): Promise<void> {
    const { path, bytes } = this.#wal.segments().at(-1)!
    this.shipped = { index: this.entries.length, segment: basename(path), bytes }
    const wal = await openWal(this.path('log'), this.options)
    this.#wal = wal
    for (let left = this.#random.below(12); left >= 0; left--)
      await (this.#random.chance(0.5) ? this.#request() : this.#import())
    await wal.sync()

    const follower = await followWal(this.path('log'), { encoding, logger })
    await consume(follower, 'search', { directory: this.path('follower'), from: 'start' })
    this.readTo.search = follower.lastIndex
    await follower.close()

    // The oracles expect only the entries from here on, so a log that has deleted too much must not pass.
    const releasedIndex = this.setup.retention ? Math.min(this.readTo.view, this.readTo.mailer) : 0
    assert.ok(
      wal.firstIndex <= releasedIndex + 1,
      `the log starts at ${wal.firstIndex}, but must keep entry ${releasedIndex + 1}`,
    )
    this.firstIndex = wal.firstIndex
    if (!this.setup.crash) await wal.close()
    copy(this.path('log'), this.path('base'))
    await wal.close()
  }

  async #start(): Promise<void> {
    const { gzip, retention, archive } = this.setup
    this.#wal = await openWal(this.path('log'), {
      ...this.options,
      ...(gzip && { compression: 'gzip' }),
      ...(retention && { retention: { maxSegments: 3 } }),
    })
    const store = directoryStore(this.path('archive'))
    if (archive) this.#shipper = await shipWal(this.#wal, store, { intervalMs: 3_600_000, retentionGraceMs: 0 })
    this.#view = openView(this.#wal, this.path('views.db'))
  }

  async #stop(): Promise<void> {
    await this.#shipper?.close()
    await this.#wal.close()
    this.#view.database.close()
  }

  async #store(options: AppendOptions): Promise<Item[]> {
    const random = this.#random
    const items = Array.from({ length: 1 + random.below(4) }, () => {
      const pad = Array.from({ length: 10 + random.below(60) }, () => random.below(1296).toString(36)).join('')
      return { id: `<${++this.#count}>`, pad, end: `[${this.#count}]` }
    })
    const { firstIndex, version } = await this.#wal.appendBatch(items, options)
    const { key } = options
    for (const [i, data] of items.entries()) {
      const own = key === undefined ? undefined : version! - items.length + 1 + i
      this.entries.push({ index: firstIndex + i, data, key, version: own })
    }
    return items
  }

  async #request(): Promise<void> {
    await this.#store({ key: `request-${this.#count}`, expectedVersion: 0 })
  }

  async #import(): Promise<void> {
    this.batches.push(await this.#store({ producer: { id: 'import', sequence: this.batches.length + 1 } }))
  }

  async #addPerson(): Promise<void> {
    const key = `person-${this.#count}`
    this.#people.push(key)
    await this.#store({ key })
  }

  async #deletePerson(): Promise<void> {
    const [key] = this.#people.splice(this.#random.below(this.#people.length), 1)
    if (key === undefined) return
    const wal = this.#wal
    await wal.deleteKey(key, {})
    this.entries.push({ index: wal.lastIndex, data: {}, key, version: await wal.version(key), isDeletion: true })
  }

  async #compact(): Promise<void> {
    if (this.setup.format !== 'binary') return
    await this.#catchUp()
    await this.#shipper?.flush()
    await this.#wal.compact({ upTo: this.#wal.lastIndex })
    const deleted = new Set(this.entries.filter(({ isDeletion }) => isDeletion).map(({ key }) => key))
    for (const { index, key, isDeletion } of this.entries) if (deleted.has(key) && !isDeletion) this.erased.add(index)
  }

  async #catchUp(): Promise<void> {
    await this.#view.model.catchUp()
    this.readTo.view = this.#wal.lastIndex
    // Stands in for the checkpoint that run() stores, which retention waits for.
    await consume(this.#wal, 'seen-1')
  }

  async #mail(): Promise<void> {
    await consume(this.#wal, 'mailer')
    this.readTo.mailer = this.#wal.lastIndex
  }
}
