import { Subject } from 'rxjs'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/index.js'
import { range } from '../../helpers/log-fixture.js'
import { openLog } from '../../helpers/open-log.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { createStage, settles } from './stage.js'

const MAX_ENTRIES = 3
const MAX_SEGMENTS = 3

/** The number of entries in each segment that the log has ever had. */
class Layout {
  readonly sizes = [0]

  append(count: number): void {
    if (this.sizes.at(-1)! + count > MAX_ENTRIES) this.rotate()
    this.sizes.push(this.sizes.pop()! + count)
  }

  rotate(): void {
    if (this.sizes.at(-1) !== 0) this.sizes.push(0)
  }
}

interface Scene {
  wal: Wal<string>
  trigger: Subject<void>
  layout: Layout
}

function appendBatch({ wal, layout }: Scene, count: number): Promise<unknown> {
  layout.append(count)
  return wal.appendBatch(range(1, count).map(n => `entry ${wal.lastIndex + n}`))
}

const OPERATIONS = {
  'one entry': scene => appendBatch(scene, 1),
  'a batch of two': scene => appendBatch(scene, 2),
  'a batch that exceeds a segment': scene => appendBatch(scene, MAX_ENTRIES + 1),
  'four lines'({ wal, layout }) {
    const text = range(1, 4).map(n => `entry ${wal.lastIndex + n}\n`)
    for (const _ of text) layout.append(1)
    const stream = wal.writable({ input: 'lines' })
    return new Promise(resolve => stream.end(text.join(''), () => resolve(undefined)))
  },
  'rotate()'({ wal, layout }) {
    layout.rotate()
    return wal.rotate()
  },
  async 'the trigger'({ trigger, layout }) {
    layout.rotate()
    trigger.next()
  },
} satisfies Record<string, (scene: Scene) => Promise<unknown>>

const NAMES = namesOf(OPERATIONS)
const CELLS = product({
  second: NAMES,
  third: NAMES,
  fourth: NAMES,
  /** What happens between two operations. */
  gap: ['nothing', 'the first one ends', 'a restart'],
  hasRetention: [false, true],
})

async function check(first: (typeof NAMES)[number], cell: (typeof CELLS)[number]): Promise<void> {
  const { fs, clock, disk, options } = createStage()
  const trigger = new Subject<void>()
  const retention = cell.hasRetention ? { maxSegments: MAX_SEGMENTS } : undefined
  const open = () => openLog(fs, { ...options, rotation: { maxEntries: MAX_ENTRIES, trigger }, retention })
  const scene = { wal: await open(), trigger, layout: new Layout() }

  const pending: Promise<unknown>[] = []
  for (const name of [first, cell.second, cell.third, cell.fourth, 'one entry'] as const) {
    pending.push(OPERATIONS[name](scene))
    if (cell.gap !== 'nothing') await settles(name, Promise.all(pending))
    if (cell.gap === 'a restart') scene.wal = await scene.wal.close().then(open)
  }
  await settles('the operations', Promise.all(pending))
  clock.advance(5000)
  await disk.idle()

  await using wal = scene.wal
  const sizes = wal.segments().map(({ firstIndex, lastIndex }) => lastIndex - firstIndex + 1)
  expect(sizes).toEqual(scene.layout.sizes.slice(cell.hasRetention ? -MAX_SEGMENTS : 0))
  const data = (await wal.replay().toArray()).map(({ data }) => data)
  expect(data).toEqual(range(wal.firstIndex, wal.lastIndex).map(index => `entry ${index}`))
  expect(wal.firstIndex).toBe(wal.segments()[0]!.firstIndex)
}

export function rotationSuite(tier: Tier): void {
  describe('the segments do not depend on whether the writer waits or restarts', () => {
    it.for(NAMES)('starting with %s', first =>
      checkEach(sample(CELLS, tier, { quick: 8, long: 80 }, first), cell => check(first, cell)),
    )
  })
}
