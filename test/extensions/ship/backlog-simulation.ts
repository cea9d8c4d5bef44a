import { expect } from 'vitest'
import {
  pruneArchive,
  type RestoreOptions,
  restoreWal,
  verifyArchive,
  type WalShipper,
} from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { followWal, text, type Wal, type WalFollower } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { openLog } from '../../helpers/open-log.js'
import { ArchiveFixture, DAY_MS, readAll, unreachable } from '../../helpers/ship/fixture.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { generator } from './simulation.js'

const LOG = { reserveBytes: 0, segmentMaxBytes: 100_000 }
const SHIPPING = { objectMaxBytes: 64 << 10, retentionGraceMs: 0 }

/** The serial numbers of each key's entries since its last replacement. */
type LiveEntries = Record<string, number[]>

/** What is left if the machine is lost right after an object is stored. */
interface Loss {
  objects: Map<string, Buffer>
  shippedIndex: number
}

/**
 * Replaces keys and reclaims their space while backlogs of several objects are uploaded, and restores after every single
 * object. Truncation and erasure never change the live entries here, so a log that ends at n must have those of n.
 * After reset() or truncateAfter(), several states have ended at n, and any one of them is valid.
 * A restore by index or a salvage may lack entries only if it reports `mayLackEntries`.
 *
 * The seed's lowest three bits select a shipper in another process, erasure and refreshes.
 */
export class BacklogSimulation {
  readonly #fixture = new ArchiveFixture()
  readonly #random: (below: number) => number
  readonly #isSeparate: boolean
  readonly #erases: boolean
  readonly #refreshes: boolean
  /** Every state that the log has had, by last index, oldest first. */
  readonly #history: LiveEntries[][] = [[{}]]
  readonly #losses: Loss[] = []
  readonly #times: number[] = []
  #wal!: Wal<string>
  #working = Promise.resolve()
  #follower: WalFollower<string> | undefined
  #shippedIndex = 0
  #serial = 0
  /** The last index when space was last reclaimed. A truncateAfter() below it would not bring the replaced entries back. */
  #reclaimedAt = 0
  #isRewinding = false

  constructor(seed: number) {
    this.#random = generator(Math.imul(seed, 7919))
    this.#isSeparate = (seed & 1) !== 0
    this.#erases = (seed & 2) !== 0
    this.#refreshes = (seed & 4) !== 0
  }

  async run(shippers: number): Promise<void> {
    const { fs, store } = this.#fixture
    const open = () => this.#fixture.open({ ...LOG, directory: '/log' })
    this.#wal = await open()
    await (await this.#fixture.ship(await this.#source(), SHIPPING)).close()

    for (let i = 0; i < shippers; i++) {
      await this.#work(this.#random(20))
      const snapshot = fs.killImage({ seed: 0 })
      await this.#work(this.#random(10))
      await this.#shipUntilKilled(1 + this.#random(this.#random(2) === 0 ? 3 : 10))

      for (const loss of this.#losses.splice(0)) await this.#checkLoss(loss)
      await this.#checkDiskSnapshot(snapshot)
      if (this.#random(3) === 0) this.#wal = await this.#wal.close().then(open)
    }

    for (const at of this.#times) {
      // The only valid refusal is for a time at which the log may have stopped being empty.
      await this.#restore(store, { at }).catch(error => /the log was empty at/.test(error) || Promise.reject(error))
    }
  }

  async #source(): Promise<WalFollower<string>> {
    if (!this.#isSeparate) return this.#wal
    return this.#fixture.track(await followWal('/log', { fileSystem: this.#fixture.fs, encoding: text() }))
  }

  /** Uploads also call this, so the steps are queued. */
  #work(steps: number): Promise<void> {
    this.#working = this.#working.then(async () => {
      for (let i = 0; i < steps; i++) await this.#step()
    })
    return this.#working
  }

  async #step(): Promise<void> {
    const wal = this.#wal
    const choice = this.#random(14)
    if (this.#random(40) === 0) await this.#rewind()
    else if (choice < 2) await this.#reclaim(wal.truncateBefore(await wal.firstLiveIndex(), { keepHeld: false }))
    else if (choice < 3) this.#times.push(await this.#fixture.timestamp())
    else if (choice < 4 && this.#erases) await this.#reclaim(wal.compact())
    else {
      const key = `key-${this.#random(5)}`
      const replaces = choice < 11
      const data = `${++this.#serial}:`.padEnd(14_000, 'x')
      const index = await wal.append(data, { key, ...(replaces && { deletes: 'earlier' }) })
      this.#recordState(index, withEntry(this.#history[index - 1]!.at(-1)!, key, data, replaces))
    }
  }

  async #reclaim(operation: Promise<unknown>): Promise<void> {
    await operation
    this.#reclaimedAt = this.#wal.lastIndex
  }

  /** Calls truncateAfter(), or reset() with an earlier or a later index. */
  async #rewind(): Promise<void> {
    const wal = this.#wal
    const resets = this.#random(3) === 0
    const lastIndex = resets
      ? Math.max(0, wal.lastIndex + 5 - this.#random(30))
      : Math.max(this.#reclaimedAt, wal.lastIndex - 1 - this.#random(10))
    this.#shippedIndex = Math.min(this.#shippedIndex, lastIndex)
    if (resets) this.#recordState(lastIndex, {})

    this.#isRewinding = true
    await (resets ? this.#reclaim(wal.reset(lastIndex + 1)) : wal.truncateAfter(lastIndex))
    await this.#follower?.catchUp()
    this.#isRewinding = false
  }

  #recordState(lastIndex: number, live: LiveEntries): void {
    this.#history[lastIndex] = [...(this.#history[lastIndex] ?? []), live]
  }

  async #shipUntilKilled(objects: number): Promise<void> {
    const fixture = this.#fixture
    const store = fixture.connect()
    const killed = deferred<void>()
    let shipper: WalShipper | undefined
    // The claim is an additional request.
    const isDown = () => store.counts.put > objects + 1
    store.before = () => {
      if (!isDown()) return
      killed.resolve()
      unreachable()
    }
    store.after = async ({ kind }) => {
      if (kind !== 'put') return
      this.#recordLoss(shipper)
      if (this.#random(3) === 0) await this.#work(3)
    }

    const source = await this.#source()
    if (this.#isSeparate) this.#follower = source
    const retention = { refreshMs: this.#refreshes ? DAY_MS : undefined }
    shipper = await fixture.drive(
      fixture.ship(source, { ...SHIPPING, retention, requestTimeoutMs: 20 * DAY_MS }, store),
    )
    while (!isDown()) {
      fixture.clock.advance(DAY_MS / 2)
      await this.#work(20)
      await fixture.drive(Promise.race([shipper.flush(), killed.promise]))
    }

    fixture.kill(shipper)
    await this.#working
    this.#recordLoss(shipper)
    await this.#follower?.close()
    this.#follower = undefined
  }

  #recordLoss(shipper: WalShipper | undefined): void {
    // Until the shipper knows of a rewind, its index belongs to the old history.
    if (!this.#isRewinding) this.#shippedIndex = Math.max(this.#shippedIndex, shipper?.shippedIndex ?? 0)
    this.#losses.push({ objects: new Map(this.#fixture.store.objects), shippedIndex: this.#shippedIndex })
  }

  async #checkLoss({ objects, shippedIndex }: Loss): Promise<void> {
    const store = new MemoryStore(objects)
    if (this.#random(2) === 0) await pruneArchive(store, { maxAgeMs: 1 })
    const promote = this.#random(3) > 0
    const { fileSystem, firstIndex, lastIndex, lostRanges } = await this.#restore(store, { promote })
    expect(lastIndex, 'shipped entries').toBeGreaterThanOrEqual(shippedIndex)
    if (lastIndex > 0) await this.#restore(store, { index: this.#earlierIndex(lastIndex) }).catch(ignoreUnavailable)
    if (this.#random(3) > 0) return

    expect((await verifyArchive(store, { full: true, allowGapsTo: Number.MAX_SAFE_INTEGER })).findings).toEqual([])
    const salvaged = await this.#restore(store, { salvage: true })
    expect(lostRanges.at(-1)?.lastIndex ?? lastIndex, 'reported loss').toBeGreaterThanOrEqual(salvaged.lastIndex)
    // The first key replaces an empty log's only segment. A takeover cannot tell that from a reset(), and refuses.
    if (!promote && lastIndex < firstIndex) return
    await this.#continueFrom(fileSystem, store, { takeOver: !promote })
  }

  #earlierIndex(lastIndex: number): number {
    return Math.max(1, lastIndex - this.#random(30))
  }

  /** A disk snapshot has the owner's identity. Its shipper must be refused, or archive the snapshot's own entries. */
  async #checkDiskSnapshot(fs: SimulatedFileSystem): Promise<void> {
    const store = new MemoryStore(new Map(this.#fixture.store.objects))
    await this.#continueFrom(fs, store).catch(error => error.code === 'WAL_FENCED' || Promise.reject(error))
  }

  async #continueFrom(fs: SimulatedFileSystem, store: MemoryStore, { takeOver = false } = {}): Promise<void> {
    await using wal = await openLog(fs, LOG)
    await wal.append('0:next', { key: 'successor' })
    await (await this.#fixture.ship(wal, { ...SHIPPING, takeOver }, store)).close()
    await pruneArchive(store, { maxAgeMs: 1 })
    await this.#restore(store, {}, await liveEntries(wal))
  }

  async #restore(store: MemoryStore, options: RestoreOptions, expected?: LiveEntries) {
    const fileSystem = new SimulatedFileSystem()
    const report = await restoreWal(store, '/log', { ...options, fileSystem })
    await using restored = await followWal('/log', { fileSystem, encoding: text() })
    const valid = expected === undefined ? this.#history[report.lastIndex] : [expected]
    const live = await liveEntries(restored)
    if (report.mayLackEntries) expect(options.index !== undefined || options.salvage, 'false alarm').toBe(true)
    else if (options.index === undefined) expect(valid, 'live entries').toContainEqual(live)
    // A restore by index can also return the entries that reset() has deleted.
    else
      expect(
        valid!.map(state => missingFrom(live, state)),
        'unreported loss',
      ).toContainEqual([])
    return { ...report, fileSystem }
  }
}

/** The index was pruned, or deleted before it was shipped. */
function ignoreUnavailable(error: { code?: string }): void {
  if (error.code !== 'WAL_TRUNCATED') throw error
}

function missingFrom(actual: LiveEntries, expected: LiveEntries): number[] {
  return Object.entries(expected).flatMap(([key, serials]) => serials.filter(serial => !actual[key]?.includes(serial)))
}

function withEntry(live: LiveEntries, key: string, data: string, replaces: boolean): LiveEntries {
  const earlier = replaces ? [] : (live[key] ?? [])
  return { ...live, [key]: [...earlier, Number.parseInt(data, 10)] }
}

async function liveEntries(wal: WalFollower<string>): Promise<LiveEntries> {
  let live: LiveEntries = {}
  for (const { key, data, firstVersion } of await readAll(wal))
    live = withEntry(live, key!, data, firstVersion !== undefined)
  return live
}
