import { describe, expect, it } from 'vitest'
import type { Logger } from '../../../src/common/types/opening.js'
import { Holds } from '../../../src/engine/holds.js'
import { RetentionReports } from '../../../src/engine/retention-reports.js'
import { RetentionManager } from '../../../src/file-backend/retention/retention-manager.js'
import type { Segment } from '../../../src/segments/model/segment.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { turns } from '../../helpers/waiting.js'

const silent: Logger = { debug() {}, info() {}, warn() {}, error() {} }

const infinite = Number.POSITIVE_INFINITY

/** A RetentionManager over fake segments of ten entries and 100 bytes each. */
function setUp({ holdForConsumers = true } = {}) {
  const chain = { segments: [] as Segment[] }
  const clock = new ManualClock()
  const limits = { maxSegments: 1, maxBytes: infinite, maxAgeMs: infinite }
  const done = () => Promise.resolve()
  const retention = { limits, holdForConsumers, whenFull: 'pause', deleteConsumed: false } as const
  const manager = new RetentionManager(retention, {
    holds: new Holds({ log: { firstIndex: 1 }, stored: { list: () => [], refresh: done }, retention }),
    clock,
    logger: silent,
    directory: '/log',
    segmentCapacity: { bytes: Infinity, entries: Infinity },
    segments: () => chain.segments,
    firstIndex: () => chain.segments[0]!.lastIndex - 9,
    usage: {
      sizeOf: () => 100,
      totalBytes: 0,
      missingBytes: () => 0,
      bytesToFree: () => 0,
      excessBytes: () => 0,
      marginBytes: 0,
      measure: done,
    },
    compressionBacklog: () => 'none',
    reports: new RetentionReports({ publishEvent: () => undefined }, silent, {}, clock, undefined),
    writer: {
      shortage: undefined,
      queuedSegmentBytes: 0,
      sealForRemoval: done,
      syncCommitted: done,
      resume: done,
      removeSegments: choose => {
        const last = choose()
        chain.segments = chain.segments.slice(last === undefined ? 0 : chain.segments.indexOf(last) + 1)
        return Promise.resolve(last !== undefined)
      },
    },
  })
  manager.start()
  const grow = async (count: number) => {
    for (let i = 0; i < count; i++) {
      const before = chain.segments.at(-1)
      const lastIndex = (before?.lastIndex ?? 0) + 10
      if (before !== undefined) before.sealed = true
      chain.segments = [
        ...chain.segments,
        { lastIndex, sealed: false, sealedAt: 0, header: { publishedEnd: 0 }, end: { offset: 100 } } as Segment,
      ]
      if (before !== undefined) manager.sealed(before)
      await turns()
    }
  }
  const retained = () => chain.segments.map(segment => segment.lastIndex)
  return { manager, clock, grow, retained }
}

describe('a retention hold', () => {
  it('retains unread segments and is notified as they grow', async () => {
    const { manager, clock, grow, retained } = setUp()
    const reported: number[] = []
    let next = 5
    const release = manager.hold({
      kind: 'consumer',
      name: 'view',
      heldFrom: () => next,
      onHeld: ({ heldBytes }) => reported.push(heldBytes),
    })
    await grow(4)
    expect(retained()).toEqual([10, 20, 30, 40])
    expect(reported).toEqual([100, 200, 300])
    next = 21
    clock.advance(10_000)
    await turns()
    expect(retained()).toEqual([30, 40])
    release()
    clock.advance(10_000)
    await turns()
    expect(retained()).toEqual([40])
  })

  it('with the lowest index determines what is retained', async () => {
    const { manager, grow, retained } = setUp()
    manager.hold({ name: 'view', kind: 'consumer', heldFrom: () => 31 })
    manager.hold({ name: 'view', kind: 'consumer', heldFrom: () => 15 })
    manager.hold({ name: 'view', kind: 'consumer', heldFrom: () => undefined })
    await grow(4)
    expect(retained()).toEqual([20, 30, 40])
  })

  it('is ignored with holdForConsumers: false', async () => {
    const { manager, grow, retained } = setUp({ holdForConsumers: false })
    manager.hold({ name: 'view', kind: 'consumer', heldFrom: () => 1 })
    await grow(3)
    expect(retained()).toEqual([30])
  })

  it('that throws prevents deletion until a later pass', async () => {
    const { manager, clock, grow, retained } = setUp()
    let broken = true
    manager.hold({
      kind: 'consumer',
      name: 'view',
      heldFrom: () => {
        if (broken) throw new Error('not now')
        return undefined
      },
    })
    await grow(3)
    expect(retained()).toEqual([10, 20, 30])
    broken = false
    clock.advance(10_000)
    await turns()
    expect(retained()).toEqual([30])
  })
})

describe('a pin', () => {
  it('retains segments, and releasing it triggers deletion', async () => {
    const { manager, grow, retained } = setUp()
    const unpin = manager.pin(12)
    await grow(4)
    expect(retained()).toEqual([20, 30, 40])
    unpin()
    await turns()
    expect(retained()).toEqual([40])
  })
})
