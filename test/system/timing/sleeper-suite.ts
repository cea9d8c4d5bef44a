import { describe, expect, it } from 'vitest'
import { restoreWal } from '../../../src/extensions/ship/index.js'
import { startShipper } from '../../../src/extensions/ship/shipping/ship-wal.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { follow } from '../../../src/file-backend/follow.js'
import { type Cursor, text, type Wal, type WalFollower } from '../../../src/index.js'
import { segmentWrite } from '../../helpers/disks/disk.js'
import { range } from '../../helpers/log-fixture.js'
import { openLog } from '../../helpers/open-log.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { createStage, errorOf, settles } from './stage.js'

const LENGTH = 5
const NEVER_MS = 1e9

/** A writer, and the lowest index that it has kept in a tail truncation. */
class Writer {
  readonly stage = createStage()
  wal!: Wal<string>
  keptIndex = Infinity
  /** The data of the entries from index 1 on, including those that truncateBefore() has deleted. */
  readonly data: string[] = []
  #appends = 0

  async open(): Promise<void> {
    this.wal = await openLog(this.stage.fs, this.stage.options)
  }

  async start(): Promise<this> {
    await this.open()
    await this.append(2)
    await this.wal.rotate()
    await this.append(LENGTH - 2)
    await this.publish()
    return this
  }

  async append(count: number): Promise<void> {
    for (const _ of range(1, count)) {
      const sequence = ++this.#appends
      this.data.push(`append ${sequence}`)
      await this.wal.append(`append ${sequence}`, { key: `key ${sequence % 2}`, producer: { id: 'source', sequence } })
    }
  }

  async truncateAfter(index: number): Promise<void> {
    const kept = Math.max(index, this.wal.firstIndex - 1)
    if (kept < this.wal.lastIndex) this.keptIndex = Math.min(this.keptIndex, kept)
    await this.wal.truncateAfter(Math.min(kept, this.wal.lastIndex))
    this.data.length = this.wal.lastIndex
  }

  async reset(nextIndex: number): Promise<void> {
    if (nextIndex <= this.wal.lastIndex) this.keptIndex = Math.min(this.keptIndex, nextIndex - 1)
    await this.wal.reset(nextIndex)
    this.data.length = nextIndex - 1
  }

  /** The watermark trails a commit by a few milliseconds. */
  async publish(): Promise<void> {
    this.stage.clock.advance(5)
    await this.stage.disk.idle()
  }

  async follow() {
    const { fs, clock, options } = this.stage
    const { logger, inlineIo } = options
    const followOptions = { fileSystem: fs, encoding: text(), logger, inlineIo, pollIntervalMs: NEVER_MS }
    const { wal, log } = await follow('/log', followOptions, clock)
    return { wal: wal as WalFollower<string>, poll: () => log.refresh() }
  }
}

const OPERATIONS = {
  append: writer => writer.append(2),
  rotate: ({ wal }) => wal.rotate(),
  'truncate the last entry': writer => writer.truncateAfter(writer.wal.lastIndex - 1),
  'truncate after 3': writer => writer.truncateAfter(3),
  'truncate after 1 and refill': writer => writer.truncateAfter(1).then(() => writer.append(LENGTH - 1)),
  'truncate before 4': ({ wal }) => wal.truncateBefore(Math.min(4, wal.lastIndex + 1), { keepHeld: false }),
  'truncate before the end': ({ wal }) =>
    wal.rotate().then(() => wal.truncateBefore(wal.lastIndex + 1, { keepHeld: false })),
  'reset to 3': writer => writer.reset(3),
  'reset past the end': writer => writer.reset(writer.wal.lastIndex + 3),
  restart: writer => writer.wal.close().then(() => writer.open()),
  async 'fail and recover'(writer) {
    const { fs } = writer.stage
    fs.failNth(1, { harmless: true, sticky: true, filter: segmentWrite })
    await expect(writer.wal.append('lost')).rejects.toThrow()
    await writer.wal.close()
    fs.clearFaults()
    await writer.open()
  },
} satisfies Record<string, (writer: Writer) => Promise<unknown>>

const NAMES = namesOf(OPERATIONS)
type Steps = (typeof NAMES)[number][]

/** All that a reader can learn about the log as it is now. */
async function contentsOf(wal: WalFollower<string>) {
  const { firstIndex, lastIndex } = wal
  const keys = await wal.keys().toArray()
  return {
    firstIndex,
    lastIndex,
    entries: await wal.replay().toArray(),
    gets: await Promise.all(range(firstIndex, lastIndex).map(index => wal.get(index))),
    byKey: await Promise.all(keys.map(key => wal.replay({ key, from: 'start' }).toArray())),
    versions: await Promise.all(keys.map(key => wal.version(key))),
    producers: await wal.producers(),
  }
}

/** Tails that have delivered 1 to LENGTH entries. */
function openTails(wal: WalFollower<string>): Promise<Cursor<string>[]> {
  return Promise.all(
    range(1, LENGTH).map(async delivered => {
      const tail = wal.tail({ from: 1, chunkMaxEntries: delivered % 2 === 0 ? 1 : LENGTH })
      for (const _ of range(1, delivered)) await tail.next()
      return tail
    }),
  )
}

async function restOf(tail: Cursor<string>, lastIndex: number): Promise<string[] | string> {
  const data: string[] = []
  try {
    for (let index = 0; index < lastIndex; ) {
      const { value } = await settles('a tail', tail.next())
      index = value!.index
      data.push(value!.data)
    }
    return data
  } catch (error) {
    return `${(error as { code: string }).code} ${(error as { lost: string }).lost}`
  }
}

async function checkFollowers(steps: Steps): Promise<void> {
  const writer = await new Writer().start()
  const followers = { awake: await writer.follow(), asleep: await writer.follow() }
  const tails = { awake: await openTails(followers.awake.wal), asleep: await openTails(followers.asleep.wal) }
  // Fills the caches.
  for (const { wal } of Object.values(followers)) await contentsOf(wal)

  for (const step of steps) {
    await OPERATIONS[step](writer)
    await writer.publish()
    await followers.awake.poll()
  }
  // The log is now longer than any tail has read.
  await writer.append(Math.max(1, LENGTH + 1 - writer.wal.lastIndex))
  await writer.publish()

  const expected = await contentsOf(writer.wal)
  for (const name of namesOf(followers)) {
    const { wal, poll } = followers[name]
    await poll()
    expect(await settles('a read', contentsOf(wal)), name).toEqual(expected)

    for (const [i, tail] of tails[name].entries()) {
      const delivered = i + 1
      const rest = await restOf(tail, expected.lastIndex)
      const what = `${name}, the tail after ${delivered}`
      // A tail may still have deleted entries in memory.
      if (delivered + 1 < expected.firstIndex && typeof rest === 'string') expect(rest, what).toMatch(/^WAL_TRUNCATED/)
      else if (delivered > writer.keptIndex) expect(rest, what).toBe('WAL_TRUNCATED after')
      else expect(rest, what).toEqual(writer.data.slice(delivered))
    }
    await wal.close()
  }
  await writer.wal.close()
  expect(writer.stage.fs.openFiles).toBe(0)
}

/** Each one starts before the steps, and returns what wakes it after them. */
const SHIPPERS = {
  async 'on a follower that sees every step'(writer, ship) {
    const { wal, poll } = await writer.follow()
    const shipper = await ship(wal)
    const wake = () => poll().then(() => shipper.flush())
    return { afterStep: wake, wake: () => wake().then(() => wal.close()) }
  },
  async 'on a sleeping follower'(writer, ship) {
    const { wal, poll } = await writer.follow()
    const shipper = await ship(wal)
    return {
      wake: () =>
        poll()
          .then(() => shipper.flush())
          .then(() => wal.close()),
    }
  },
  async 'that is stopped in the meantime'(writer, ship) {
    await (await ship(writer.wal)).close()
    return { wake: async () => (await ship(writer.wal)).close() }
  },
} satisfies Record<
  string,
  (
    writer: Writer,
    ship: (wal: WalFollower<string>) => ReturnType<typeof startShipper>,
  ) => Promise<{ afterStep?: () => Promise<void>; wake: () => Promise<void> }>
>

async function checkShipper(kind: keyof typeof SHIPPERS, steps: Steps): Promise<void> {
  const writer = await new Writer().start()
  const { clock, options } = writer.stage
  const store = new MemoryStore()
  const ship = (wal: WalFollower<string>) => startShipper(wal, store, { intervalMs: NEVER_MS }, { clock })
  const tick = () => clock.advance(1)
  const shipper = await settles(
    'the start',
    SHIPPERS[kind](writer, ship) as ReturnType<(typeof SHIPPERS)['on a follower that sees every step']>,
    tick,
  )

  for (const step of steps) {
    await OPERATIONS[step](writer)
    await writer.publish()
    await settles('flush()', Promise.resolve(shipper.afterStep?.()), tick)
  }
  await writer.append(1)
  await writer.publish()
  expect(await settles('the last upload', errorOf(shipper.wake()), tick)).toBeUndefined()

  const fileSystem = new SimulatedFileSystem()
  await restoreWal(store, '/log', { fileSystem })
  await using restored = await openLog(fileSystem, options)
  await using wal = writer.wal
  // The archive also keeps what truncateBefore() has deleted.
  expect(await restored.replay(wal.firstIndex).toArray()).toEqual(await wal.replay().toArray())
  expect(await restored.producers()).toEqual(await wal.producers())
}

export function sleeperSuite(tier: Tier): void {
  const sequencesFrom = (first: Steps[number]) =>
    product({ second: NAMES, third: NAMES }).map(({ second, third }) => [first, second, third])

  describe('a follower that sleeps through three operations ends like one that saw each', () => {
    it.for(NAMES)('starting with: %s', first =>
      checkEach(sample(sequencesFrom(first), tier, { quick: 5, long: Infinity }, first), checkFollowers),
    )
  })

  describe('after three operations, the archive has the entries of the log', () => {
    const rows = product({ kind: namesOf(SHIPPERS), first: NAMES }).map(({ kind, first }) => {
      return { kind, first, sequences: sample(sequencesFrom(first), tier, { quick: 0.5, long: 10 }, kind + first) }
    })
    // A test without a sequence would pass without checking anything.
    it.for(rows.filter(({ sequences }) => sequences.length > 0))(
      'a shipper $kind, starting with $first',
      ({ kind, sequences }) => checkEach(sequences, steps => checkShipper(kind, steps)),
    )
  })
}
