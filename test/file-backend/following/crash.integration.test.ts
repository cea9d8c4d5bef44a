import { describe, expect, it } from 'vitest'
import type { File, FileSystem } from '../../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { isModifying } from '../../../src/extensions/testing/simulation/operation.js'
import { follow } from '../../../src/file-backend/follow.js'
import type { WalOptions } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { IS_SOAK } from '../../helpers/tier.js'

type Entries = Map<number, string>

/** Removes the entries from `from` onward, or those below `below`. */
interface Truncation {
  from: number
  below: number
}

/** The entries that a follower saw, and the number of truncations completed at that time. */
interface Observation {
  entries: Entries
  truncationsDone: number
}

class Harness {
  readonly fs = new SimulatedFileSystem({ seed: 7 })
  readonly truncations: Truncation[] = []
  readonly observations: Observation[] = []
  readonly options: WalOptions
  truncationsDone = 0
  wal!: BytesWal

  constructor(options: WalOptions) {
    this.options = options
  }

  async open(): Promise<void> {
    this.wal = await openBytes(this.fs, { ...this.options })
  }

  async reopen(): Promise<void> {
    await this.wal.close()
    await this.open()
  }

  async truncate(truncation: Partial<Truncation>, remove: () => Promise<void>): Promise<void> {
    this.truncations.push({ from: Number.POSITIVE_INFINITY, below: 0, ...truncation })
    await remove()
    this.truncationsDone++
  }

  /** Asserts that every observed entry still exists, unless it was truncated on purpose. */
  assertRetained(entries: Entries, observations: readonly Observation[], truncationsStarted: number): void {
    for (const observation of observations) {
      const truncations = this.truncations.slice(observation.truncationsDone, truncationsStarted)
      for (const [index, data] of observation.entries) {
        if (truncations.some(truncation => index >= truncation.from || index < truncation.below)) continue
        expect(entries.get(index), `entry ${index}`).toBe(data)
      }
    }
  }
}

const LONG = 'x'.repeat(700)

const workloads: Record<string, { options: WalOptions; run: (harness: Harness) => Promise<void> }> = {
  'appends, batches and rotation': {
    options: { segmentMaxBytes: 8000 },
    async run({ wal }) {
      for (let i = 0; i < 4; i++) await wal.append(`one ${i} ${LONG}`)
      await Promise.all([wal.appendBatch(['a', LONG, 'c']), wal.append('after'), wal.append(LONG)])
      await wal.rotate()
      await wal.append('last')
    },
  },
  'explicit sync with NDJSON': {
    options: { sync: 'never', format: 'ndjson' },
    async run({ wal }) {
      await wal.append('one')
      await wal.append('two')
      await wal.sync()
      await wal.append('three')
      await wal.rotate()
      await wal.append('four')
      await wal.append('five')
    },
  },
  'truncation at both ends': {
    options: {},
    async run(harness) {
      const { wal } = harness
      for (let i = 1; i <= 6; i++) {
        await wal.append(`entry ${i}`)
        if (i % 2 === 0) await wal.rotate()
      }
      await harness.truncate({ below: 4 }, () => wal.truncateBefore(4))
      await harness.truncate({ from: 6 }, () => wal.truncateAfter(5))
      await wal.append('other 6')
      await harness.truncate({ from: 5 }, () => wal.truncateAfter(4))
      await wal.appendBatch(['yet another 5', 'yet another 6'])
    },
  },
  'closing, reopening, resetting': {
    options: {},
    async run(harness) {
      await harness.wal.append('one')
      await harness.wal.append('two')
      await harness.reopen()
      await harness.wal.append('three')
      await harness.reopen()
      await harness.truncate({ from: 1 }, () => harness.wal.reset(10))
      await harness.wal.append('ten')
    },
  },
}

const names = Object.keys(workloads)
const SEEDS = [0, 1, 5, 11]
/** Kills the writer at every nth operation. */
const STEP = IS_SOAK ? 1 : 4

async function contents(wal: { replay(): AsyncIterable<{ index: number; data: unknown }> }): Promise<Entries> {
  const entries: Entries = new Map()
  for await (const { index, data } of wal.replay()) entries.set(index, String(data))
  return entries
}

/** A file system whose descriptors stay valid when the simulated writer is killed. */
function survivingFileSystem(current: () => SimulatedFileSystem): FileSystem {
  const open: FileSystem['open'] = async (path, _mode, options) => {
    const using = async <R>(work: (file: File) => Promise<R>) => {
      const file = await current().open(path, 'read', options)
      return work(file).finally(() => file.close())
    }
    const file = await current().open(path, 'read', options)
    await file.close()
    return Object.assign(Object.create(file), {
      read: (...call: Parameters<File['read']>) => using(opened => opened.read(...call)),
      sync: () => using(opened => opened.sync()),
      size: () => using(opened => opened.size()),
      close: () => Promise.resolve(),
      closeSync: () => undefined,
    })
  }
  return new Proxy({ open } as unknown as FileSystem, {
    get: (own, name) => Reflect.get(own, name) ?? Reflect.get(current(), name)?.bind?.(current()),
  })
}

/** A follower that refreshes only on request. */
class Watcher {
  readonly #fs: () => SimulatedFileSystem
  #follower: Awaited<ReturnType<typeof follow>> | undefined

  constructor(fs: () => SimulatedFileSystem) {
    this.#fs = fs
  }

  async observe(): Promise<Entries> {
    const fileSystem = survivingFileSystem(this.#fs)
    const options = { fileSystem, pollIntervalMs: 3_600_000 }
    this.#follower ??= await follow('/log', options, systemClock).catch(() => undefined)
    if (this.#follower === undefined) return new Map()
    const { log, wal } = this.#follower
    await log.settle()
    expect(wal.status).toBe('open')
    const entries = await contents(wal)
    expect(entries.size).toBe(wal.lastIndex - wal.firstIndex + 1)
    return entries
  }

  async close(): Promise<void> {
    await this.#follower?.wal.close()
  }
}

/** Calls back before each of the writer's operations takes effect, one at a time. */
function onEveryOperation(fs: SimulatedFileSystem, work: () => Promise<void>): void {
  let busy = false
  fs.slow = operation => {
    if (busy || !isModifying(operation.kind)) return undefined
    busy = true
    return work().finally(() => {
      busy = false
    })
  }
}

describe('an entry that a follower has seen', () => {
  it.each(names)('survives power loss: %s', async name => {
    const { options, run } = workloads[name] as (typeof workloads)[string]
    const harness = new Harness(options)
    const { fs, observations } = harness
    const watcher = new Watcher(() => fs)
    const images: { image: SimulatedFileSystem; observations: Observation[]; truncationsStarted: number }[] = []
    onEveryOperation(fs, async () => {
      const { truncationsDone } = harness
      observations.push({ entries: await watcher.observe(), truncationsDone })
      const state = { observations: observations.slice(-3), truncationsStarted: harness.truncations.length }
      for (const seed of SEEDS) images.push({ image: fs.crashImage({ seed }), ...state })
    })
    await harness.open()
    await run(harness)
    fs.slow = undefined
    await harness.wal.close()
    await watcher.close()
    for (const { image, observations: observed, truncationsStarted } of images) {
      const wal = observed.some(({ entries }) => entries.size > 0)
        ? await openBytes(image, { createIfMissing: false })
        : undefined
      if (wal !== undefined) harness.assertRetained(await contents(wal), observed, truncationsStarted)
      await wal?.close()
    }
    const most = Math.max(...observations.map(({ entries }) => entries.size))
    console.log(
      `${name}: ${observations.length} observations, ${images.length} crash states, up to ${most} entries seen`,
    )
    expect(most).toBeGreaterThan(2)
    expect(images.length).toBeGreaterThan(50)
  })

  it.each(names)('survives a kill and restart of the writer: %s', async name => {
    const { options, run } = workloads[name] as (typeof workloads)[string]
    let kills = 0
    for (let nth = 1, ended = false; !ended; nth += STEP) {
      const harness = new Harness(options)
      let fs = harness.fs
      const watcher = new Watcher(() => fs)
      let operations = 0
      onEveryOperation(harness.fs, async () => {
        if (fs !== harness.fs) return
        harness.observations.push({ entries: await watcher.observe(), truncationsDone: harness.truncationsDone })
        if (++operations === nth) fs = harness.fs.kill({ seed: nth })
      })
      const runWriter = async () => {
        await harness.open()
        await run(harness)
        await harness.wal.close()
      }
      ended = await runWriter().then(
        () => true,
        () => false,
      )
      if (!ended) await checkRestart(harness, fs, watcher)
      await watcher.close()
      kills++
    }
    console.log(`${name}: ${kills - 1} kills`)
    expect(kills).toBeGreaterThan(30 / STEP)
  })
})

/** Entries observed after the kill must also survive a subsequent power loss. */
async function assertSurvivesPowerLoss(harness: Harness, fs: SimulatedFileSystem): Promise<void> {
  const observation = harness.observations.at(-1)!
  if (observation.entries.size === 0) return
  for (const seed of SEEDS) {
    const wal = await openBytes(fs.crashImage({ seed }), { createIfMissing: false })
    harness.assertRetained(await contents(wal), [observation], harness.truncations.length)
    await wal.close()
  }
}

/** Checks the follower after the kill, after recovery and after another append. */
async function checkRestart(harness: Harness, fs: SimulatedFileSystem, watcher: Watcher): Promise<void> {
  const check = async () => {
    const entries = await watcher.observe()
    if (entries.size > 0) harness.assertRetained(entries, harness.observations, harness.truncations.length)
    harness.observations.push({ entries, truncationsDone: harness.truncationsDone })
  }
  await check()
  await assertSurvivesPowerLoss(harness, fs)
  const wal = await openBytes(fs)
  await check()
  const index = await wal.append('after the kill')
  await wal.sync()
  await wal.close()
  await check()
  const observed = (harness.observations.at(-1) as Observation).entries
  expect(observed.get(index)).toBe('after the kill')
}
