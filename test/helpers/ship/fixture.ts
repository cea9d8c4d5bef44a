import { setImmediate } from 'node:timers/promises'
import { expect, onTestFinished } from 'vitest'
import { shipperName } from '../../../src/common/hold-kind.js'
import { internalsOf, type StoredHold } from '../../../src/common/internals.js'
import type { Entry } from '../../../src/common/types/entries.js'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'
import {
  type ArchiveStore,
  type RestoreOptions,
  restoreWal,
  type ShipOptions,
  type WalShipper,
} from '../../../src/extensions/ship/index.js'
import { startShipper } from '../../../src/extensions/ship/shipping/ship-wal.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { ManualClock } from '../manual-clock.js'
import { type LogOptions, openLog } from '../open-log.js'
import { MemoryStore } from './memory-store.js'

export const DAY_MS = 86_400_000

/** An in-memory store, a simulated disk and a virtual clock. Shippers upload only when flushed. */
export class ArchiveFixture {
  readonly store = new MemoryStore()
  readonly fs = new SimulatedFileSystem()
  readonly clock = new ManualClock()
  readonly #shippers = new Map<WalShipper, AbortController>()
  readonly #open: { close(): Promise<void> }[] = []
  #directories = 0

  constructor() {
    this.clock.set(Date.now() - 1000 * DAY_MS)
    onTestFinished(async () => {
      for (const stop of this.#shippers.values()) stop.abort()
      for (const resource of this.#open.reverse()) await resource.close()
    })
  }

  track<R extends { close(): Promise<void> }>(resource: R): R {
    this.#open.push(resource)
    return resource
  }

  newDirectory(): string {
    return `/log-${++this.#directories}`
  }

  /** Another connection to the same bucket, with its own fault hooks. */
  connect(): MemoryStore {
    return new MemoryStore(this.store.objects)
  }

  async open(options: LogOptions = {}, fs = this.fs): Promise<Wal<string>> {
    return this.track(await openLog(fs, { directory: this.newDirectory(), reserveBytes: 0, ...options }))
  }

  async ship(
    wal: WalFollower<unknown>,
    options: ShipOptions = {},
    store: ArchiveStore = this.store,
  ): Promise<WalShipper> {
    const stop = new AbortController()
    const shipper = await startShipper(
      wal,
      store,
      { intervalMs: 1000 * DAY_MS, ...options },
      { clock: this.clock, signal: stop.signal },
    )
    this.#shippers.set(shipper, stop)
    return shipper
  }

  /** Gives the log the checkpoint of an earlier shipper, without which it cannot start during an outage. */
  async markAsShipped(wal: Wal<string>): Promise<void> {
    const hold: StoredHold = internalsOf(wal)!.consumers.attachShipper(shipperName(this.store.name), () =>
      hold.index(),
    )!
    await hold.close({ remove: false })
  }

  /** Stops a shipper without a final flush. */
  kill(shipper: WalShipper): void {
    this.#shippers.get(shipper)!.abort()
  }

  restore(options: RestoreOptions = {}, store: ArchiveStore = this.connect()) {
    return restoreWal(store, this.newDirectory(), { fileSystem: this.fs, ...options })
  }

  async restored(options?: RestoreOptions, store?: ArchiveStore): Promise<Wal<string>> {
    return this.open({ directory: (await this.restore(options, store)).directory })
  }

  promoted(store?: ArchiveStore): Promise<Wal<string>> {
    return this.restored({ promote: true }, store)
  }

  /** Advances the clock until the promise settles, so that backoff and timeouts elapse. */
  async drive<R>(promise: Promise<R>): Promise<R> {
    let settled = false
    void Promise.allSettled([promise]).then(() => (settled = true))
    await this.advanceUntil(() => settled)
    return promise
  }

  async advanceUntil(condition: () => boolean): Promise<void> {
    for (await setImmediate(); !condition(); await setImmediate()) this.clock.advance(50)
  }

  /** Returns a time strictly between everything before and everything after the call. */
  async timestamp(): Promise<number> {
    await setImmediate()
    this.clock.advance(10)
    return this.clock.now() - 5
  }
}

/** Creates a fixture with a log that is being shipped. */
export async function shippedLog(logOptions: LogOptions = {}, shipOptions: ShipOptions = {}) {
  const fixture = new ArchiveFixture()
  const wal = await fixture.open(logOptions)
  return { fixture, wal, store: fixture.store, shipper: await fixture.ship(wal, shipOptions) }
}

let serial = 0

/** Appends a batch of unique entries. */
export async function fill(wal: Wal<string>, count: number, bytes = 20): Promise<void> {
  await wal.appendBatch(Array.from({ length: count }, () => `${++serial}:`.padEnd(bytes, 'x')))
}

/** Uploads `count` objects of one entry each. */
export async function shipEach(wal: Wal<string>, shipper: WalShipper, count: number): Promise<void> {
  for (let i = 0; i < count; i++) {
    await fill(wal, 1)
    await shipper.flush()
  }
  await setImmediate()
}

export async function readAll(wal: WalFollower<string>): Promise<Entry<string>[]> {
  const entries: Entry<string>[] = []
  for await (const entry of wal.replay({ skipGaps: true })) entries.push(entry)
  return entries
}

export async function expectSameLog(actual: WalFollower<string>, expected: WalFollower<string>): Promise<void> {
  expect([actual.firstIndex, actual.lastIndex]).toEqual([expected.firstIndex, expected.lastIndex])
  expect(await readAll(actual)).toEqual(await readAll(expected))
  expect((await actual.verify()).findings.filter(({ kind }) => kind !== 'gap')).toEqual([])
}

/** One of every kind of change to a log. */
export function everyChange(wal: Wal<string>): (() => Promise<unknown>)[] {
  return [
    () => fill(wal, 30),
    () => wal.rotate(),
    () => fill(wal, 10),
    () => wal.truncateBefore(15, { keepHeld: false }),
    () => wal.truncateAfter(22),
    () => wal.truncateAfter(20),
    () => fill(wal, 5),
    () => wal.truncateBefore(23, { keepHeld: false }),
    () => wal.reset(1000),
    () => fill(wal, 20),
    () => wal.truncateAfter(999),
    () => fill(wal, 3),
  ]
}

export function unreachable(): never {
  throw new Error('connect ECONNREFUSED')
}
