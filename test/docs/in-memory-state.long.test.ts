// Runs the search index, which durable-in-memory-state.md links to, on a simulated disk.
import { pipeline } from 'node:stream/promises'
import { transformSync } from 'rolldown/utils'
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { Random } from '../../src/extensions/testing/simulation/random.js'
import { command, json, openWal, snapshotStore, type Wal, WalError, type WalOptions } from '../../src/index.js'
import { readProjectFile } from '../helpers/project-files.js'
import { IS_SOAK } from '../helpers/tier.js'
import { turns, walError } from '../helpers/waiting.js'

type Posting = { id: string; words: string[] }
interface SearchIndex {
  search(word: string): string[]
  add(id: string, text: string): Promise<unknown>
  snapshot(): Promise<void>
  close(): Promise<void>
}
type App = SearchIndex & { wal: Wal<Posting> }

const logger = { debug() {}, info() {}, warn() {}, error() {} }

const [source] = readProjectFile('examples/durable-in-memory-state/search-index.ts').split('// Usage')
const body = transformSync('sample.ts', source!).code.replace(/^import .*|^export /gm, '')
const run = new Function('{ json, openWal, snapshotStore }', `${body}; return openSearchIndex('')`)

async function startIndex(fileSystem: SimulatedFileSystem, extra: WalOptions = {}): Promise<App> {
  let wal: unknown
  const app = await run({
    json,
    async openWal(_: string, options: WalOptions) {
      wal = await openWal('/log', { ...options, fileSystem, logger, segmentMaxBytes: 8192, ...extra })
      return wal
    },
    snapshotStore: (path: string, options?: object) => snapshotStore(path, { ...options, fileSystem }),
  })
  return { ...app, wal }
}

const WORDS = ['green', 'black', 'white']
const WRITES: ((app: App, next: () => Posting, options: { signal?: AbortSignal }) => Promise<unknown>)[] = [
  (app, next) => {
    const { id, words } = next()
    return app.add(id, words.join(' '))
  },
  ({ wal }, next, options) => wal.append(next(), options),
  async ({ wal }, next, options) => wal.append(next(), options),
  ({ wal }, next, options) => wal.appendBatch([next(), next()], options),
  ({ wal }, next, options) => wal.appendEntries([{ data: next(), key: 'key' }], options),
  ({ wal }, next, options) => wal.deleteKey('key', next(), options),
  ({ wal }, next, options) => wal.waitForCommit(wal.submit(next()), options),
  ({ wal }, next, options) => command(wal, ({ append }) => append('other', next()), options),
  ({ wal }, next) => pipeline([next(), next()], wal.writable()),
  ({ wal }, next) => {
    const data = next()
    return pipeline([data], wal.atomicWritable({ idempotencyKey: data.id }))
  },
  ({ wal }, next, options) => {
    const transaction = wal.transaction()
    transaction.append(next())
    transaction.append(next())
    return transaction.commit(options)
  },
]

/** One log through many starts. It keeps a copy of the entries, because the program deletes them. */
class Trial {
  readonly errorCodes = new Set<string>()
  readonly #random: Random
  readonly #entries: Posting[] = []
  readonly #acknowledged: string[] = []
  #disk = new SimulatedFileSystem()
  #lastId = 0

  constructor(seed: number) {
    this.#random = new Random(seed)
  }

  /** Starts the program, checks its state, lets it work, and ends it. Resolves with the first index at the start. */
  async runOnce(): Promise<number> {
    const random = this.#random
    const disk = this.#disk
    const sync = random.chance(0.7) ? 'always' : 'never'
    const app = await startIndex(disk, { sync, reserveBytes: 32_768 })
    const { wal } = app
    const { firstIndex } = wal
    this.#entries.splice(firstIndex - 1)
    this.#expectFold(app)
    const stored = new Set(this.#entries.map(({ id }) => id))
    expect(this.#acknowledged.filter(id => !stored.has(id))).toEqual([])
    // An entry that is applied twice leaves no trace in a Set, so the snapshot must have exactly one id per entry.
    const snapshot = await snapshotStore<Map<string, Set<string>>>('/log/snapshots/words', { fileSystem: disk }).load(
      wal,
    )
    if (snapshot) expect([...snapshot.state.values()].reduce((sum, { size }) => sum + size, 0)).toBe(snapshot.index)

    const truncateBefore = wal.truncateBefore.bind(wal)
    wal.truncateBefore = (index, options) => {
      this.#copyEntries(wal)
      return truncateBefore(index, options)
    }
    wal.on('pause', async () => {
      await turns(2)
      disk.capacityBytes = Infinity
      await wal.resume().catch(this.#noteError)
    })

    if (random.chance(0.3)) disk.capacityBytes = disk.usedBytes + 4096 * random.below(3)
    if (random.chance(0.7)) disk.crashAt(disk.operations + 1 + random.below(70))
    for (let round = 0; round < 3 && !disk.crashed; round++) {
      const work = Array.from({ length: 4 }, () => this.#write(app, sync === 'always'))
      if (random.chance(0.6)) work.push(turns(random.below(3)).then(app.snapshot))
      await Promise.all(work.map(promise => promise.catch(this.#noteError)))
      if (!disk.crashed && wal.status === 'open' && random.chance(0.5)) this.#expectFold(app)
    }

    if (random.chance(0.3)) await app.close().catch(this.#noteError)
    const seed = random.below(20)
    this.#disk = random.chance(0.7) ? disk.crash({ seed }) : disk.kill({ seed })
    this.#disk.capacityBytes = Infinity
    await app.close().catch(this.#noteError)
    return firstIndex
  }

  async #write(app: App, isDurable: boolean): Promise<void> {
    const random = this.#random
    const ids: string[] = []
    const next = () => {
      ids.push(`${++this.#lastId}`)
      return { id: ids.at(-1)!, words: [WORDS[random.below(WORDS.length)]!] }
    }
    await turns(random.below(2))
    const controller = new AbortController()
    const options = random.chance(0.5) ? { signal: controller.signal } : {}
    const written = WRITES[random.below(WRITES.length)]!(app, next, options)
    if (random.chance(0.3)) controller.abort()
    await written
    if (isDurable) this.#acknowledged.push(...ids)
  }

  readonly #noteError = (error: Error): void => {
    if (error instanceof WalError) this.errorCodes.add(error.code)
    else if (error.name !== 'AbortError') throw error
  }

  #copyEntries(wal: Wal<Posting>): void {
    while (this.#entries.length < wal.committedIndex) this.#entries.push(wal.getSync(this.#entries.length + 1).data)
  }

  #expectFold(app: App): void {
    this.#copyEntries(app.wal)
    for (const word of WORDS) {
      const ids = this.#entries.filter(({ words }) => words.includes(word)).map(({ id }) => id)
      expect(app.search(word).join()).toBe(ids.join())
    }
  }
}

const seeds = Array.from({ length: IS_SOAK ? 100 : 5 }, (_, seed) => seed)
it.each(seeds)('equals a fold of the log through 200 starts with faults (seed %i)', async seed => {
  const trial = new Trial(seed)
  let firstIndex = 0
  for (let start = 0; start < 200; start++) firstIndex = await trial.runOnce()
  expect(firstIndex).toBeGreaterThan(500)
  expect([...trial.errorCodes]).toEqual(expect.arrayContaining(['WAL_NO_SPACE', 'WAL_OUTCOME_UNKNOWN', 'WAL_IO']))
  expect(trial.errorCodes).not.toContain('WAL_INVALID_OPTION')
})

it('never answers from inside an atomic batch, during its write or just after a start', async () => {
  const BATCH_SIZE = 3000
  const disk = new SimulatedFileSystem()
  for (let start = 0; start < 3; start++) {
    const app = await startIndex(disk)
    const counts = new Set([app.search('tea').length])
    const batch = Array.from({ length: BATCH_SIZE }, (_, n) => ({ id: `${start}-${n}`, words: ['tea'] }))
    let isWriting = true
    const written = app.wal.appendBatch(batch).finally(() => (isWriting = false))
    while (isWriting) {
      await turns(1)
      counts.add(app.search('tea').length)
    }
    await written
    expect([...counts]).toEqual([start * BATCH_SIZE, (start + 1) * BATCH_SIZE])
    await app.close()
  }
})

it('recovers without its newest snapshot, and does not start on a trimmed log without any', async () => {
  const disk = new SimulatedFileSystem()
  const folder = '/log/snapshots/words'
  const snapshots = () => disk.listSync(folder).filter(name => name.endsWith('.snapshot'))
  const damage = (name: string) => disk.place(`${folder}/${name}`, disk.contents(`${folder}/${name}`).subarray(0, 50))
  // The first damaged snapshot is the only one.
  for (const [stored, goal] of [
    [0, 12],
    [12, 47],
    [47, 82],
  ] as const) {
    const app = await startIndex(disk)
    expect(app.search('tea')).toHaveLength(stored)
    for (let id = stored + 1; id <= goal; id++) {
      await app.add(`${id}`, 'tea')
      if (id % 10 === 0) await app.snapshot()
    }
    await app.close()
    damage(snapshots().sort().at(-1)!)
  }

  for (const name of snapshots()) damage(name)
  // The second start would get WAL_LOCKED if the first had left the log open.
  for (const _ of [1, 2]) await walError(startIndex(disk), 'WAL_TRUNCATED')
})

it('needs no more space than three snapshots after a kill or power cut at any step of a snapshot', async () => {
  const disk = new SimulatedFileSystem()
  const ids = Array.from({ length: 50 }, (_, n) => `${n}`.padEnd(4000))
  const snapshotBytes = ids.join().length
  async function work(app: App) {
    for (let round = 0; round < 2; round++) {
      await app.add('other', 'coffee')
      await app.snapshot()
    }
    await app.close()
  }
  const first = await startIndex(disk)
  for (const id of ids) await first.add(id, 'tea')
  await work(first)
  // There are two snapshots already, and the log needs some room too.
  const limitBytes = disk.usedBytes + 1.5 * snapshotBytes

  const second = await startIndex(disk)
  const images: SimulatedFileSystem[] = []
  disk.onOperation = () => images.push(disk.killImage({ seed: 1 }), disk.crashImage({ seed: images.length }))
  await work(second)

  expect(images.length).toBeGreaterThan(20)
  for (const image of images) {
    let peakBytes = 0
    image.onOperation = () => (peakBytes = Math.max(peakBytes, image.usedBytes))
    const app = await startIndex(image)
    expect(app.search('tea')).toEqual(ids)
    await work(app)
    expect(peakBytes).toBeLessThan(limitBytes)
  }
})
