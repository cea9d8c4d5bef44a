import { finished } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { Wal, WalConsumer, WalWritable } from '../../../src/index.js'
import { anySync, otherSync, segmentSync, segmentWrite } from '../../helpers/disks/disk.js'
import { type LogOptions, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { createStage, errorOf, type Stage, settles } from './stage.js'

interface Scene {
  wal: Wal<string>
  consumer: WalConsumer<string>
  /** One for each call. Each has written a chunk. */
  streams: WalWritable[]
  syncs: boolean
}

/** What must survive power loss from the instant at which `done` resolves. */
interface Claim {
  done: Promise<unknown>
  lastIndex: number
  checkpointIndex?: number
}

/** The entries up to this one are committed before the first call. */
const COMMITTED = 3

const CALLS = {
  'sync()': ({ wal }) => ({ lastIndex: wal.lastIndex, done: wal.sync() }),
  'waitForDurable() of a committed entry': ({ wal }) => ({ lastIndex: COMMITTED, done: wal.waitForDurable(COMMITTED) }),
  'waitForDurable() of the last entry': ({ wal }) => ({
    lastIndex: wal.lastIndex,
    done: wal.waitForDurable(wal.lastIndex),
  }),
  'checkpoint()': ({ consumer }) => ({
    lastIndex: COMMITTED,
    checkpointIndex: COMMITTED,
    done: consumer.checkpoint(COMMITTED),
  }),
  'end()'({ wal, streams, syncs }) {
    const stream = streams.pop()!
    const before = wal.lastIndex
    stream.end('last chunk')
    return { lastIndex: syncs && wal.lastIndex > before ? wal.lastIndex : 0, done: finished(stream) }
  },
  // The close() of a log that has failed or is paused resolves, and logs what it discards.
  'close()': ({ wal }) => ({ lastIndex: wal.status === 'open' ? wal.lastIndex : 0, done: wal.close() }),
} satisfies Record<string, (scene: Scene) => Claim>

const FAULTS = {
  none: () => undefined,
  'a full disk': ({ disk }) => (disk.refusesWrites = true),
  'a failed write': ({ disk }) => disk.fail(segmentWrite),
  'a failed fsync of the segment': ({ disk }) => disk.fail(segmentSync),
  'a failed fsync of another file': ({ disk }) => disk.fail(otherSync),
  'an fsync without space': ({ fs }) => fs.failNth(1, { error: 'ENOSPC', filter: anySync }),
  'a slow fsync': ({ disk }) => disk.hold(segmentSync),
} satisfies Record<string, (stage: Stage) => unknown>

const POLICIES = { always: 'always', never: 'never', interval: { intervalMs: 60_000 } } satisfies Record<
  string,
  LogOptions['sync']
>

/** What lies between the two calls. */
const GAPS = {
  nothing: undefined,
  'a few microtasks': async () => {
    for (let i = 0; i < 10; i++) await null
  },
  'one iteration': () => turns(1),
  'two iterations': () => turns(2),
  'four iterations': () => turns(4),
}

const CELLS = product({
  policy: namesOf(POLICIES),
  gap: namesOf(GAPS),
  /** An append that is not awaited comes before these calls. */
  appendsBefore: ['first', 'second', 'both'],
})

/** Always runs, because here the two calls can share a wait, or one can overtake the other. */
const BOTH_QUEUED = { policy: 'interval', gap: 'a few microtasks', appendsBefore: 'first' } as const

type Cell = (typeof CELLS)[number] & { fault: keyof typeof FAULTS }
type Call = keyof typeof CALLS

async function check(calls: Call[], { policy, gap, appendsBefore, fault }: Cell): Promise<void> {
  const stage = createStage()
  const { fs, disk, options } = stage
  const wal = await openLog(fs, { ...options, sync: POLICIES[policy] })
  const consumer = wal.consumer('reader')
  await wal.appendBatch(['one', 'two', 'three'])
  const chunks = consumer.chunks()
  await settles('the consumer', chunks.next())
  const streams = calls.map(() => wal.writable().on('error', () => undefined))
  FAULTS[fault](stage)

  const images: (Claim & { call: Call; image: SimulatedFileSystem })[] = []
  const outcomes = []
  for (const [i, call] of calls.entries()) {
    if (i === 1 && GAPS[gap] !== undefined) await GAPS[gap]()
    if (appendsBefore !== (i === 0 ? 'second' : 'first')) wal.append('queued').catch(() => undefined)
    const claim: Claim = CALLS[call]({ wal, consumer, streams, syncs: policy !== 'never' })
    outcomes.push(errorOf(claim.done.then(() => images.push({ ...claim, call, image: fs.crashImage({ seed: 0 }) }))))
  }

  await disk.idle()
  disk.release()
  disk.free()
  if (wal.status === 'paused') await errorOf(wal.resume())
  const errors = await settles('a call', Promise.all(outcomes))
  if (fault === 'none' || fault === 'a slow fsync') {
    // Only a call that follows close() may be refused.
    expect(errors[0]).toBeUndefined()
    if (errors[1] !== undefined) expect([calls[0], errors[1].code]).toEqual(['close()', 'WAL_CLOSED'])
  }
  await settles('close()', errorOf(wal.close()))
  expect(fs.openFiles).toBe(0)

  for (const { call, image, lastIndex, checkpointIndex = 0 } of images) {
    await using survivor = await openLog(image, options)
    expect(survivor.lastIndex, `entries after ${call} and power loss`).toBeGreaterThanOrEqual(lastIndex)
    const stored = survivor.consumers().find(({ name }) => name === 'reader')?.checkpointIndex ?? 0
    expect(stored, `checkpoint after ${call} and power loss`).toBeGreaterThanOrEqual(checkpointIndex)
    expect(stored).toBeLessThanOrEqual(survivor.lastIndex)
  }
}

export function waitSuite(tier: Tier): void {
  describe('each of two calls that wait for the disk resolves only if its entries are durable', () => {
    it.for(product({ first: namesOf(CALLS), second: namesOf(CALLS) }))('$first, then $second', ({ first, second }) => {
      const cells = namesOf(FAULTS).flatMap(fault => {
        const sampled = sample(CELLS, tier, { quick: 0.1, long: 5 }, first + second + fault)
        return [BOTH_QUEUED, ...sampled].map(cell => ({ ...cell, fault }))
      })
      return checkEach(cells, cell => check([first, second], cell))
    })
  })
}
