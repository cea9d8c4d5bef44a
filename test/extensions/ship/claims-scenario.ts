import { setImmediate } from 'node:timers/promises'
import { expect, vi } from 'vitest'
import { restoreWal, type ShipOptions, type WalShipper } from '../../../src/extensions/ship/index.js'
import { startShipper } from '../../../src/extensions/ship/shipping/ship-wal.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import type { Wal } from '../../../src/index.js'
import { pauseOrAbort } from '../../../src/util/clock.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { type LogOptions, openLog } from '../../helpers/open-log.js'
import { unreachable } from '../../helpers/ship/fixture.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { type Acknowledged, type Claim, checkClaims, type ModelEntry } from './claims-oracle.js'

const LIVES = 4
const CALLERS = 3
const EXPECTED_ERRORS = /^WAL_(NO_SPACE|BACKPRESSURE|CLOSED|FAILED|TRUNCATED|INDEX_OUT_OF_RANGE|IO|FENCED|TIMEOUT)$/

/** One process of the service. */
interface Life {
  fs: SimulatedFileSystem
  wal: Wal<string>
  shipper: WalShipper
  /** Aborts when the process ends. Nothing that it does afterwards counts. */
  end: AbortController
  sequence: number
  checkpoint: number
}

/**
 * Checks that nothing says "archived" before it is true. Concurrent callers use a log and its shipper on a disk that
 * hangs, fills up and fails, with a store whose requests fail or arrive late. Each claim is checked against a copy of the
 * bucket from that instant, so that a later upload cannot make it true. The clock is virtual, and the seed also
 * fixes the backoff jitter.
 */
export class ClaimsScenario {
  readonly #random: Random
  readonly #clock = new ManualClock()
  readonly #bucket = new Map<string, Buffer>()
  readonly #lateRequests: (() => unknown)[] = []
  readonly #claims: Claim[] = []
  readonly #alarms: unknown[] = []
  readonly #logOptions: LogOptions
  readonly #shipOptions: ShipOptions
  /** Truncation takes back sequences and checkpoints too, so a scenario has either it or them. */
  readonly #truncates: boolean
  #entries: ModelEntry[] = []
  #serial = 0
  #processed = 0
  #outageEnd = 0

  constructor(seed: number) {
    const random = new Random(seed)
    this.#random = random
    this.#truncates = random.chance(0.25)
    this.#logOptions = {
      clock: this.#clock,
      logger: fakeLogger().logger,
      sync: this.#pick(['always', 'never', { intervalMs: 300 }] as const),
      format: this.#pick(['binary', 'ndjson'] as const),
      segmentMaxBytes: 16_384,
      reserveBytes: 65_536,
      retention: { deleteConsumed: true, holdForConsumers: ['reader'] },
    }
    this.#shipOptions = {
      intervalMs: this.#pick([20, 500]),
      objectMaxBytes: 65_536,
      retentionGraceMs: 0,
      retention: {
        maxAgeMs: random.chance(0.25) ? 2000 : undefined,
        refreshMs: random.chance(0.25) ? 3000 : undefined,
      },
    }
  }

  /** Resolves to the number of claims checked. */
  async run(): Promise<number> {
    const jitter = vi.spyOn(Math, 'random').mockImplementation(() => this.#random.next())
    let isRunning = true
    const tick = async () => {
      for (; isRunning; await setImmediate()) this.#clock.advance(5)
    }
    void tick()
    try {
      let fs = new SimulatedFileSystem()
      for (let count = 0; count < LIVES; count++) fs = await this.#live(fs)
    } finally {
      isRunning = false
      jitter.mockRestore()
    }
    for (const apply of this.#lateRequests) apply()
    this.#claim('the end', { entries: [] })

    const isPruned = this.#shipOptions.retention!.maxAgeMs !== undefined
    await checkClaims(this.#claims, { isPruned })
    expect(this.#alarms).toEqual([])
    return this.#claims.length
  }

  /** Runs one process, and resolves to the disk of the next. */
  async #live(fs: SimulatedFileSystem): Promise<SimulatedFileSystem> {
    const life = await this.#start(fs)
    const callers = Array.from({ length: CALLERS }, async () => {
      while (!life.end.signal.aborted) {
        await this.#attempt(() => this.#call(life))
        await this.#sleep(100)
      }
    })
    for (let count = 0; count < 3; count++) {
      await this.#sleep(800)
      this.#causeTrouble(life)
    }
    await this.#sleep(200)

    const next = await this.#end(life)
    life.end.abort()
    fs.capacityBytes = Infinity
    await this.#attempt(() => life.wal.close())
    await Promise.all(callers)
    return next
  }

  async #start(fs: SimulatedFileSystem): Promise<Life> {
    fs.capacityBytes = Infinity
    const wal = await openLog(fs, this.#logOptions)
    // A crash or failover may lose the other entries. A confirmed one stays, so that its loss fails the next claim.
    this.#entries = this.#acknowledged().filter(
      ({ index, isConfirmed }) => isConfirmed || (!this.#truncates && index <= wal.lastIndex),
    )

    const end = new AbortController()
    const shipper = await startShipper(wal, this.#connect(), this.#shipOptions, {
      clock: this.#clock,
      signal: end.signal,
    })
    shipper.on('fail', ({ error }) => this.#alarms.push(error))
    shipper.on('gap', gap => this.#alarms.push(gap))
    shipper.on('ship', () => {
      const entries = this.#acknowledged().filter(({ index }) => index <= shipper.shippedIndex)
      if (!end.signal.aborted) this.#claim('shippedIndex', { entries })
    })
    fs.slow = ({ kind }) => (kind.startsWith('sync') && this.#random.chance(0.1) ? this.#sleep(200) : undefined)
    return { fs, wal, shipper, end, sequence: 0, checkpoint: 0 }
  }

  async #end(life: Life): Promise<SimulatedFileSystem> {
    const { fs, wal, shipper } = life
    const closeShipper = () => this.#attempt(() => this.#flush(life, 'close()', () => shipper.close()))
    const closeLog = () => this.#attempt(() => wal.close())
    const way = this.#pick(['in order', 'together', 'log first', 'kill', 'power loss', 'promotion'] as const)

    if (way === 'promotion' && this.#claims.length > 0) {
      shipper.removeAllListeners('fail')
      const fileSystem = new SimulatedFileSystem()
      await restoreWal(new MemoryStore(this.#bucket), '/log', { fileSystem, promote: true })
      await this.#sleep(500)
      await closeShipper()
      return fileSystem
    }

    // A shipper that is closed before its claim may give up.
    if (way !== 'kill' && way !== 'power loss') shipper.removeAllListeners('fail')
    if (way === 'in order') await closeShipper().then(closeLog)
    if (way === 'together') await Promise.all([closeLog(), closeShipper()])
    if (way === 'log first') await closeLog().then(closeShipper)
    life.end.abort()
    const seed = this.#random.below(3)
    return way === 'power loss' ? fs.crashImage({ seed }) : fs.killImage({ seed })
  }

  async #call(life: Life): Promise<void> {
    const { wal, shipper, end } = life
    const rare = this.#truncates ? (['truncate'] as const) : (['empty batch', 'consume'] as const)
    switch (this.#pick(['append', 'append', 'wait', 'flush', 'rotate', ...rare] as const)) {
      case 'append':
        await this.#append(life)
        break
      case 'wait': {
        const entry = await this.#append(life)
        if (end.signal.aborted) break
        await shipper.waitForShipped(entry.index)
        this.#claim('waitForShipped()', { entries: [entry] })
        break
      }
      case 'flush':
        await this.#flush(life, 'flush()', () => shipper.flush())
        break
      case 'rotate':
        await wal.rotate()
        break
      case 'truncate': {
        const index = Math.max(0, wal.lastIndex - this.#random.below(4))
        for (const entry of this.#entries) entry.truncatedAfter = Math.min(entry.truncatedAfter, index)
        await wal.truncateAfter(index)
        break
      }
      case 'empty batch': {
        const sequence = ++this.#serial
        await wal.appendBatch([], { producer: { id: 'source', sequence } })
        life.sequence = sequence
        break
      }
      case 'consume': {
        const index = wal.committedIndex
        this.#processed = Math.max(this.#processed, index)
        await wal.consumer('reader').checkpoint(index)
        life.checkpoint = index
      }
    }
  }

  async #append({ wal, end }: Life): Promise<ModelEntry> {
    const data = `${++this.#serial}:`.padEnd(this.#pick([20, 3000]), 'x')
    const entry = { data, index: Infinity, truncatedAfter: Number.MAX_SAFE_INTEGER, isConfirmed: false }
    this.#entries.push(entry)
    const index = await wal.append(data)
    if (!end.signal.aborted) entry.index = index
    return entry
  }

  async #flush({ sequence, checkpoint }: Life, by: string, flush: () => Promise<void>): Promise<void> {
    const entries = this.#acknowledged()
    await flush()
    this.#claim(by, { entries, sequence, checkpoint })
  }

  /** Every claim also repeats the earlier ones, because the archive must not lose what it had. */
  #claim(by: string, claimed: Acknowledged): void {
    for (const entry of claimed.entries) entry.isConfirmed = true
    const entries = this.#acknowledged().filter(({ isConfirmed }) => isConfirmed)
    const bucket = new MemoryStore(new Map(this.#bucket))
    if (entries.length > 0) this.#claims.push({ ...claimed, by, entries, bucket, processed: this.#processed })
  }

  #acknowledged(): ModelEntry[] {
    return this.#entries.filter(({ index, truncatedAfter }) => index <= truncatedAfter)
  }

  #causeTrouble({ fs }: Life): void {
    const trouble = this.#pick(['full disk', 'failed fsync', 'outage', 'EMFILE', 'none', 'none'] as const)
    const nth = 1 + this.#random.below(8)
    fs.capacityBytes = trouble === 'full disk' ? fs.usedBytes : Infinity
    if (trouble === 'failed fsync') fs.failNth(nth, { filter: ({ kind }) => kind.startsWith('sync') })
    if (trouble === 'EMFILE') fs.failNth(nth, { error: 'EMFILE', filter: ({ kind }) => /open|list/.test(kind) })
    if (trouble === 'outage') this.#outageEnd = this.#clock.now() + this.#random.below(1000)
  }

  #connect(): MemoryStore {
    const store = new MemoryStore(this.#bucket)
    store.releasesBuffer = false
    store.before = async ({ apply }) => {
      await this.#sleep(10)
      if (this.#clock.now() < this.#outageEnd) unreachable()
      if (this.#random.chance(0.03)) this.#lateRequests.shift()?.()
      if (!this.#random.chance(0.03)) return
      this.#lateRequests.push(apply)
      unreachable()
    }
    store.after = () => this.#random.chance(0.02) && unreachable()
    return store
  }

  async #attempt(call: () => Promise<void>): Promise<void> {
    await call().catch(error => {
      if (!EXPECTED_ERRORS.test(error.code) && error.name !== 'AbortError') this.#alarms.push(error)
    })
  }

  #sleep(maxMs: number): Promise<void> {
    return pauseOrAbort(this.#clock, 1 + this.#random.below(maxMs))
  }

  #pick<T>(choices: readonly T[]): T {
    return choices[this.#random.below(choices.length)]!
  }
}
