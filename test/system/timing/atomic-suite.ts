import { getEventListeners } from 'node:events'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/index.js'
import { isSuccess, send } from '../../helpers/atomic-writes.js'
import { segmentSync } from '../../helpers/disks/disk.js'
import { collectData, range } from '../../helpers/log-fixture.js'
import { type LogOptions, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { createStage, type Stage, settles } from './stage.js'

const RECORDS = range(1, 3).map(n => `record ${n}`)

const LOGS = {
  'large buffers': {},
  'small buffers': { highWaterMark: 1, readCacheBytes: 1, rotation: { maxEntries: 2 } },
  'an interval between fsyncs': { sync: { intervalMs: 60_000 } },
} satisfies Record<string, LogOptions>

interface Interruption {
  happen(scene: Stage & { wal: Wal<string>; abort: AbortController }): unknown
  /** What an attempt may fail with. A true retry never gets a status. */
  codes: string[]
  removesEntries?: true
}

const INTERRUPTIONS = {
  'an abort of the first attempt': { happen: ({ abort }) => abort.abort(), codes: ['ABORT_ERR'] },
  'close()': { happen: ({ wal }) => wal.close(), codes: ['WAL_CLOSED'] },
  'a failed fsync': { happen: ({ disk }) => disk.fail(segmentSync), codes: ['WAL_FAILED', 'WAL_IO'] },
  'a rotation': { happen: ({ wal }) => wal.rotate(), codes: [] },
  'truncateAfter()': {
    happen: ({ wal }) => wal.truncateAfter(0),
    codes: ['WAL_TRUNCATED', 'WAL_BACKPRESSURE'],
    removesEntries: true,
  },
  'truncateBefore()': {
    happen: ({ wal }) => wal.truncateBefore(wal.lastIndex + 1),
    codes: ['WAL_TRUNCATED'],
    removesEntries: true,
  },
  'a disk that is full for a while': {
    async happen({ disk, wal }) {
      disk.refusesWrites = true
      await disk.idle()
      disk.free()
      await wal.resume()
    },
    codes: ['WAL_NO_SPACE'],
  },
} satisfies Record<string, Interruption>

/** The retry and the interruption come after these numbers of event loop iterations. */
const CELLS = product({ log: namesOf(LOGS), retryTurn: [0, 1, 2, 4, 8], turn: range(0, 11) })

async function check({ happen, codes, removesEntries }: Interruption, cell: (typeof CELLS)[number]): Promise<void> {
  const stage = createStage()
  const wal = await openLog(stage.fs, { ...stage.options, ...LOGS[cell.log] })
  const abort = new AbortController()

  // What a caller sees at the instant of its answer.
  async function attempt(signal?: AbortSignal) {
    const answer = await send(wal, 'k', RECORDS, { signal })
    return { answer, durableIndex: wal.durableIndex, image: stage.fs.crashImage({ seed: 0 }) }
  }
  const attempts = Promise.all([attempt(abort.signal), turns(cell.retryTurn).then(() => attempt())])
  await turns(cell.turn)
  await settles('the interruption', Promise.resolve(happen({ ...stage, wal, abort })))

  for (const { answer, durableIndex, image } of await settles('an attempt', attempts)) {
    await using survivor = await openLog(image, stage.options)
    const stored = await collectData(survivor.replay())
    if (isSuccess(answer)) expect(durableIndex).toBeGreaterThanOrEqual(RECORDS.length)
    else expect(codes).toContain(answer)
    if (stored.length > 0 || (isSuccess(answer) && !removesEntries)) expect(stored, 'after power loss').toEqual(RECORDS)
  }

  await stage.disk.idle()
  expect(getEventListeners(abort.signal, 'abort')).toEqual([])
  expect(wal.stats().cursors).toBe(0)

  stage.fs.clearFaults()
  await wal.close()
  await using reopened = await openLog(stage.fs, stage.options)
  expect(await settles('the last retry', send(reopened, 'k', RECORDS))).toSatisfy(isSuccess)
  expect(await collectData(reopened.replay())).toEqual(RECORDS)
}

export function atomicSuite(tier: Tier): void {
  describe('atomicWritable() and its retry tell the truth whenever they are interrupted', () => {
    it.for(namesOf(INTERRUPTIONS))('by %s', by =>
      checkEach(sample(CELLS, tier, { quick: 5, long: 90 }, by), cell => check(INTERRUPTIONS[by], cell)),
    )
  })
}
