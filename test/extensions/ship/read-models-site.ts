import { mkdirSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { expect, onTestFinished } from 'vitest'
import {
  type ArchiveStore,
  directoryStore,
  type RestoreReadModelsOptions,
  restoreReadModels,
  type ShipOptions,
  shipWal,
  type WalShipper,
} from '../../../src/extensions/ship/index.js'
import {
  type Encoding,
  type Entry,
  json,
  openWal,
  type ReadModelOptions,
  readModel,
  type Wal,
  type WalFollower,
  type WalOptions,
} from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

export const DRIVERS = {
  'node:sqlite': 'node:sqlite',
  'better-sqlite3': fromRoot('build/tools/better-sqlite3/node_modules/better-sqlite3'),
}
export const RETENTION = { retention: { maxSegments: 3 } }

export type Sale = { item: string }
type LogOptions = WalOptions & { encoding?: Encoding<Sale, Sale> }
type View = ReturnType<Site['view']>

interface Database {
  exec(sql: string): unknown
  prepare(sql: string): Record<'get' | 'run', (...values: unknown[]) => unknown> & { all(): { n: number }[] }
  close(): void
}

/** The directory of an application with the log `sales`, the archive `archive` and the database `views.db`. */
export class Site {
  readonly root = tempDirectory('restore-read-models')
  readonly logged = fakeLogger()
  readonly #driver: string
  readonly #closers: (() => unknown)[] = []

  constructor(driver: string) {
    this.#driver = driver
    onTestFinished(async () => {
      // Tests close most of these themselves, and leave some that have failed.
      for (const close of this.#closers.reverse()) await Promise.allSettled([(async () => close())()])
      rmSync(this.root, { recursive: true })
    })
  }

  path(name: string): string {
    return join(this.root, name)
  }

  track<R extends { close(): unknown }>(resource: R): R {
    this.#closers.push(() => resource.close())
    return resource
  }

  /** Counts its requests. `before` runs ahead of each. */
  store(name = 'archive', before?: (method: string) => unknown) {
    mkdirSync(this.path(name), { recursive: true })
    const real = directoryStore(this.path(name))
    const counts = { reads: 0, writes: 0 }
    const counted =
      <A extends unknown[], R>(kind: keyof typeof counts, method: string, call: (...args: A) => Promise<R>) =>
      async (...args: A) => {
        counts[kind]++
        await before?.(method)
        return call.apply(real, args)
      }
    return {
      ...real,
      counts,
      get: counted('reads', 'get', real.get),
      list: counted('reads', 'list', real.list),
      putIfAbsent: counted('writes', 'put', real.putIfAbsent),
      delete: counted('writes', 'delete', real.delete),
    }
  }

  async open(options: LogOptions = {}, name = 'sales'): Promise<Wal<Sale>> {
    const { logger } = this.logged
    return this.track(await openWal(this.path(name), { encoding: json<Sale>(), reserveBytes: 0, logger, ...options }))
  }

  async ship(wal: WalFollower<Sale>, options?: ShipOptions, store: ArchiveStore = this.store()): Promise<WalShipper> {
    return this.track(await shipWal(wal, store, { intervalMs: 20, retentionGraceMs: 0, ...options }))
  }

  database(name = 'views.db'): Database {
    const sqlite = createRequire(import.meta.url)(this.#driver)
    const database: Database = this.track(new (sqlite.DatabaseSync ?? sqlite)(this.path(name), { timeout: 60_000 }))
    database.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL')
    return database
  }

  /** One row for each entry, without a unique key, so that a repeat shows as well as a miss. */
  view(
    wal: Parameters<typeof readModel<Sale>>[0],
    database = this.database(),
    name = 'all',
    { before, ...options }: Partial<ReadModelOptions<Sale>> & { before?: (entry: Entry<Sale>) => void } = {},
  ) {
    database.exec(`CREATE TABLE IF NOT EXISTS "${name}" (n, key, item)`)
    const add = database.prepare(`INSERT INTO "${name}" VALUES (?, ?, ?)`)
    const model = readModel(wal, name, {
      database,
      tables: [name],
      apply(entry) {
        before?.(entry)
        add.run(entry.index, entry.key ?? null, entry.data.item)
      },
      onDelete: key => database.prepare(`DELETE FROM "${name}" WHERE key = ?`).run(key),
      ...options,
    })
    const select = database.prepare(`SELECT n FROM "${name}" ORDER BY rowid`)
    return { model, rows: () => select.all().map(({ n }) => n) }
  }

  /** What an application does at its start. Resolves to the numbers of requests. */
  async start(views: View[], options?: RestoreReadModelsOptions, store = this.store()) {
    const models = views.map(({ model }) => model)
    await restoreReadModels(store, models, options)
    const stops = views.map(run)
    await Promise.all(models.map(model => model.catchUp()))
    await Promise.all(stops.map(stop => stop()))
    return store.counts
  }

  /** Leaves a closed log that has only the last of its 400 entries, and an archive that has all. */
  async trimLog(shipping?: ShipOptions): Promise<void> {
    const wal = await this.open(RETENTION)
    const shipper = await this.ship(wal, shipping)
    await grow(wal, shipper, 8)
    await close(shipper, wal)
  }

  remove(...prefixes: string[]): void {
    for (const name of readdirSync(this.root))
      if (prefixes.some(prefix => name.startsWith(prefix))) rmSync(this.path(name), { recursive: true })
  }

  /** The files outside the archive that have the text. */
  filesWith(text: string): string[] {
    return readdirSync(this.root, { recursive: true, encoding: 'utf8' }).filter(
      name =>
        !name.startsWith('archive') &&
        statSync(this.path(name), { throwIfNoEntry: false })?.isFile() &&
        readFileSync(this.path(name)).includes(text),
    )
  }

  expectNoLeftovers(): void {
    expect(readdirSync(this.root).filter(name => name.includes('.history'))).toEqual([])
  }
}

export function range(first: number, last: number, without: number[] = []): number[] {
  return Array.from({ length: last - first + 1 }, (_, i) => first + i).filter(index => !without.includes(index))
}

export async function sell(wal: Wal<Sale>, count: number, item = 'tea'): Promise<void> {
  await wal.appendBatch(Array.from({ length: count }, () => ({ item })))
}

/** Adds segments of 50 entries, and waits until retention has cut the log to three. */
export async function grow(wal: Wal<Sale>, shipper: WalShipper, segments: number): Promise<void> {
  for (let i = 0; i < segments; i++) await sell(wal, 50).then(() => wal.rotate())
  await shipper.flush()
  await expect.poll(() => wal.segments().length).toBeLessThanOrEqual(3)
}

/** Runs a view, and returns the function that stops it. */
export function run({ model }: View): () => Promise<void> {
  const stop = new AbortController()
  const running = model.run({ signal: stop.signal })
  running.catch(() => {}) // Reported by the returned function.
  return () => {
    stop.abort()
    return running
  }
}

export async function close(...resources: { close(): unknown }[]): Promise<void> {
  for (const resource of resources) await resource.close()
}
