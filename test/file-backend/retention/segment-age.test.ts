import { describe, expect, it } from 'vitest'
import type { ClockStepInfo } from '../../../src/common/types/events.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { ClockStateFile } from '../../../src/file-backend/retention/clock-state.js'
import { SegmentAgeTracker } from '../../../src/file-backend/retention/segment-age.js'
import type { Segment } from '../../../src/segments/model/segment.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import fc from '../../helpers/fast-check.js'
import { ManualClock } from '../../helpers/manual-clock.js'

const MINUTE = 60_000
const HOUR = 60 * MINUTE
const DAY = 24 * HOUR
const YEAR = 365 * DAY

/** Simulates rotations, restarts and clock changes around a SegmentAgeTracker. */
class Machine {
  readonly fs = new SimulatedFileSystem()
  readonly clock = new ManualClock()
  readonly events: ClockStepInfo[] = []
  readonly log = fakeLogger()
  /** Real elapsed milliseconds, including downtime and system sleep. */
  trueTime = 0
  chain: Segment[] = [segment(1, 0)]
  readonly sealedAt = new Map<number, number>()
  ages!: SegmentAgeTracker
  maxAgeMs = DAY

  get warnings(): number {
    return this.log.lines.filter(({ level }) => level === 'warn').length
  }

  async open(sealedByRecovery = false): Promise<void> {
    if (this.chain.length === 0) await this.fs.createDirectory('/log')
    this.ages = new SegmentAgeTracker(
      {
        fs: this.fs,
        clock: this.clock,
        directory: '/log',
        logger: this.log.logger,
        maxAgeMs: this.maxAgeMs,
        segments: () => this.chain,
        publishEvent: step => this.events.push(step),
      },
      { sealedByRecovery },
    )
    await this.ages.update()
  }

  seal(): void {
    const sealed = this.chain.at(-1)!
    const now = this.clock.now()
    const next = segment(sealed.id + 1, now)
    Object.assign(sealed, { sealed: true, sealedAt: now })
    this.chain = [...this.chain, next]
    this.sealedAt.set(sealed.id, this.trueTime)
    this.ages.sealed(sealed, next)
  }

  /** Advances time with the log open, updating the tracker every five seconds. */
  async run(ms: number): Promise<void> {
    for (let left = ms; left > 0; left -= 5000) {
      this.pass(Math.min(5000, left))
      await this.ages.update()
    }
  }

  pass(ms: number): void {
    this.clock.block(ms)
    this.trueTime += ms
  }

  /** System sleep advances the wall clock but not the monotonic clock. */
  sleep(ms: number): void {
    this.clock.set(ms)
    this.trueTime += ms
  }

  async reopenAfter(ms: number, setBy = 0): Promise<void> {
    await this.ages.close()
    this.chain = this.chain.map(copy)
    this.pass(ms)
    this.clock.set(setBy)
    await this.open()
  }

  age(id: number): number | undefined {
    return this.ages.sinceSealed(this.chain.find(({ id: other }) => other === id)!)
  }

  trueAge(id: number): number {
    return this.trueTime - this.sealedAt.get(id)!
  }
}

function segment(id: number, createdAt: number): Segment {
  return { id, sealed: false, sealedAt: 0, header: { createdAt } } as Segment
}

/** A restart creates new Segment objects. */
function copy({ id, sealed, sealedAt, header }: Segment): Segment {
  return { id, sealed, sealedAt, header } as Segment
}

async function machine(): Promise<Machine> {
  const created = new Machine()
  await created.fs.createDirectory('/log')
  await created.open()
  return created
}

describe('the age of a segment', () => {
  it('is the uptime since it was sealed', async () => {
    const m = await machine()
    await m.run(10_000)
    m.seal()
    await m.run(HOUR)
    expect(m.age(1)).toBe(HOUR)
    expect(m.events).toEqual([])
  })

  it('is unknown during the grace period after startup', async () => {
    const m = await machine()
    m.seal()
    await m.run(HOUR)
    await m.reopenAfter(0)
    expect(m.age(1)).toBeUndefined()
    m.pass(1999)
    expect(m.age(1)).toBeUndefined()
    m.pass(1)
    expect(m.age(1)).toBe(HOUR + 2000)
  })

  it('is unknown until the clock state is loaded', async () => {
    const m = await machine()
    m.seal()
    await m.run(HOUR)
    await m.ages.close()
    const { promise, resolve } = deferred<void>()
    m.fs.slow = ({ kind }) => (kind === 'read' ? promise : undefined)
    const opened = m.open()
    m.pass(HOUR)
    expect(m.age(1)).toBeUndefined()
    resolve()
    await opened
    expect(m.age(1)).toBe(2 * HOUR)
  })

  it.each([
    ['forward', 5 * YEAR],
    ['back', -5 * YEAR],
  ])('is unaffected when the clock is set %s, and the step is reported once', async (_, ms) => {
    const m = await machine()
    m.seal()
    await m.run(HOUR)
    m.clock.set(ms)
    await m.run(HOUR)
    expect(m.age(1)).toBe(2 * HOUR)
    expect(m.events).toEqual([{ stepMs: ms, whileOpen: true, counted: false }])
    expect(m.warnings).toBe(1)
    expect(m.ages.stats()).toEqual({ steps: 1, lastStepMs: ms, uncountedMs: 0 })
    m.seal()
    await m.run(MINUTE)
    await m.reopenAfter(0)
    m.pass(2000)
    expect([m.age(1), m.age(2)]).toEqual([2 * HOUR + MINUTE + 2000, MINUTE + 2000])
  })

  it('includes downtime after five stable minutes, an event and a grace period', async () => {
    const m = await machine()
    m.seal()
    await m.reopenAfter(2 * DAY)
    await m.run(4 * MINUTE)
    expect(m.age(1)).toBe(4 * MINUTE)
    expect(m.ages.stats().uncountedMs).toBe(2 * DAY)
    await m.run(MINUTE)
    expect(m.events).toEqual([{ stepMs: 2 * DAY, whileOpen: false, counted: true }])
    expect(m.warnings).toBe(0)
    expect(m.age(1)).toBeUndefined()
    await m.run(5000)
    expect(m.age(1)).toBe(2 * DAY + 5 * MINUTE + 5000)
    await m.reopenAfter(0)
    m.pass(5000)
    expect(m.age(1)).toBe(2 * DAY + 5 * MINUTE + 10_000)
  })

  it('includes downtime after several short runs without a clock step', async () => {
    const m = await machine()
    m.seal()
    for (let i = 0; i < 48; i++) {
      await m.reopenAfter(HOUR)
      m.pass(3000)
    }
    expect(m.age(1)).toBeGreaterThan(44 * HOUR)
    expect(m.age(1)).toBeLessThanOrEqual(m.trueAge(1))
  })

  it('excludes downtime after only one more restart', async () => {
    const m = await machine()
    m.seal()
    await m.reopenAfter(DAY)
    await m.run(2 * MINUTE)
    await m.reopenAfter(0)
    await m.run(5000)
    expect(m.age(1)).toBe(2 * MINUTE + 5000)
  })

  it.each([
    ['1970', -50 * YEAR, 50 * YEAR],
    ['2036', 0, 10 * YEAR],
  ])('does not jump if the clock wrongly reads %s', async (_, whileWriting, afterwards) => {
    const m = await machine()
    m.clock.set(50 * YEAR)
    await m.reopenAfter(0, whileWriting)
    m.seal()
    await m.run(10_000)
    await m.reopenAfter(0, afterwards)
    await m.run(HOUR)
    expect(m.age(1)).toBe(HOUR + 10_000)
    expect(m.log.lines.filter(line => 'closedMs' in line || 'stepMs' in line)).not.toEqual([])
    for (let i = 0; i < 10; i++) {
      await m.reopenAfter(MINUTE)
      m.pass(3000)
    }
    expect(m.age(1)).toBeLessThan(2 * HOUR)
  })

  it('is unaffected by a wrong year at startup that is corrected soon after', async () => {
    const m = await machine()
    m.seal()
    await m.reopenAfter(HOUR, 10 * YEAR)
    await m.run(30_000)
    m.seal()
    m.clock.set(-10 * YEAR)
    await m.run(DAY)
    expect(m.age(1)).toBeLessThanOrEqual(m.trueAge(1))
    await m.reopenAfter(0)
    await m.run(HOUR)
    expect(m.age(1)).toBeGreaterThanOrEqual(DAY)
    expect(m.age(1)).toBeLessThanOrEqual(m.trueAge(1))
    expect(m.age(2)).toBe(DAY + HOUR)
  })

  it('starts at recovery if recovery sealed it', async () => {
    const m = await machine()
    await m.run(HOUR)
    m.seal()
    await m.run(MINUTE)
    m.chain = m.chain.map(copy)
    m.pass(DAY)
    Object.assign(m.chain.at(-1)!, { sealed: true, sealedAt: m.clock.now() })
    m.chain = [...m.chain, segment(3, m.clock.now())]
    await m.open(true)
    await m.run(10_000)
    expect(m.age(2)).toBe(10_000)
    expect(m.age(1)).toBeLessThan(HOUR)
  })

  it('excludes unconfirmed downtime if recovery replaced the segment after it', async () => {
    const m = await machine()
    m.seal()
    await m.run(MINUTE)
    m.clock.set(YEAR)
    m.chain = [copy(m.chain[0]!), segment(3, m.clock.now())]
    await m.open(true)
    await m.run(10_000)
    expect(m.age(1)).toBeLessThanOrEqual(m.trueAge(1))
  })

  it('is not too high after a backward step, even if the clock state is lost', async () => {
    const m = await machine()
    m.seal()
    m.clock.set(-YEAR)
    m.seal()
    await m.ages.close()
    await m.fs.unlink('/log/clock')
    await m.reopenAfter(0)
    await m.run(10_000)
    expect(m.age(2)).toBeLessThanOrEqual(m.trueAge(2))
  })

  it('is not too high after a backward step, if power loss has brought back an earlier clock state', async () => {
    const m = await machine()
    m.seal()
    await m.reopenAfter(0)
    await m.run(HOUR)
    await m.ages.close()
    const earlier = m.fs.contents('/log/clock')
    await m.reopenAfter(0)
    m.clock.set(-YEAR)
    m.seal()
    await m.ages.close()

    m.fs.place('/log/clock', earlier)
    await m.reopenAfter(0)
    await m.run(10_000)
    expect([m.age(1), m.age(2)]).toEqual([m.trueAge(1), m.trueAge(2)])
  })

  it('excludes a clock step at first, even if the clock state is lost', async () => {
    const m = await machine()
    m.seal()
    m.clock.set(YEAR)
    m.seal()
    await m.ages.close()
    await m.fs.unlink('/log/clock')
    await m.reopenAfter(0)
    await m.run(10_000)
    expect(m.age(1)).toBeLessThanOrEqual(m.trueAge(1))
  })
})

describe('a clock that is wrong for one start', () => {
  /** Seals a segment during the wrong start and one after it. */
  async function startWrongly(m: Machine, errorMs: number, downtimeMs: number): Promise<void> {
    await m.reopenAfter(downtimeMs, errorMs)
    await m.run(10 * MINUTE)
    m.seal()
    await m.reopenAfter(downtimeMs, -errorMs)
    await m.run(10 * MINUTE)
    m.seal()
  }

  function expectNoneTooOld(m: Machine): void {
    for (const [id] of m.sealedAt) expect(m.age(id), `segment ${id}`).toBeLessThanOrEqual(m.trueAge(id))
  }

  it.each([
    [-30 * DAY, 0],
    [-30 * DAY, 10 * DAY],
    [-HOUR, MINUTE],
    [5 * DAY, MINUTE],
  ])('by %i ms, with downtimes of %i ms, makes no segment too old', async (errorMs, downtimeMs) => {
    const m = await machine()
    m.seal()
    await startWrongly(m, errorMs, downtimeMs)
    expectNoneTooOld(m)
    expect(m.age(1)).toBe(m.trueAge(1))

    await m.reopenAfter(DAY)
    await m.run(10 * MINUTE)
    expectNoneTooOld(m)
    expect([m.age(1), m.age(3)]).toEqual([m.trueAge(1), m.trueAge(3)])
  })

  it('does not age the first segment that the log seals', async () => {
    const m = await machine()
    await startWrongly(m, -30 * DAY, MINUTE)
    expectNoneTooOld(m)
  })

  it('makes no segment too old in a backup, which has no clock state', async () => {
    const m = await machine()
    m.seal()
    await startWrongly(m, -30 * DAY, MINUTE)
    await m.ages.close()
    await m.fs.unlink('/log/clock')
    await m.reopenAfter(HOUR)
    await m.run(10 * MINUTE)
    expectNoneTooOld(m)
    expect(m.age(2)).toBe(m.trueAge(3))
  })
})

type Event = { kind: 'run' | 'seal' | 'set' | 'sleep' | 'reopen' | 'reopen set'; ms: number }
const duration = fc.oneof(fc.integer({ min: 1, max: 60_000 }), fc.integer({ min: 60_000, max: 20 * MINUTE }))
const jump = fc.oneof(
  fc.integer({ min: -DAY, max: DAY }),
  fc.constantFrom(-56 * YEAR, 56 * YEAR, 10 * YEAR, -10 * YEAR, -500, 500, 3_600_000, -3_600_000),
)
const event: fc.Arbitrary<Event> = fc.oneof(
  fc.record({ kind: fc.constant('run' as const), ms: duration }),
  fc.record({ kind: fc.constant('seal' as const), ms: fc.constant(0) }),
  fc.record({ kind: fc.constant('set' as const), ms: jump }),
  fc.record({ kind: fc.constant('sleep' as const), ms: duration }),
  fc.record({ kind: fc.constant('reopen' as const), ms: fc.oneof(duration, fc.integer({ min: HOUR, max: 10 * DAY })) }),
)

async function play(m: Machine, events: readonly Event[]): Promise<void> {
  for (const { kind, ms } of events) {
    if (kind === 'run') await m.run(ms)
    if (kind === 'seal') m.seal()
    if (kind === 'set') m.clock.set(ms)
    if (kind === 'sleep') m.sleep(ms)
    if (kind === 'reopen') await m.reopenAfter(ms)
  }
}

describe('with random clock changes', () => {
  it('the computed age never exceeds the real age', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(event, { maxLength: 30 }), async events => {
        const m = await machine()
        await play(m, events)
        await m.run(10_000)
        for (const [id] of m.sealedAt) expect(m.age(id)).toBeLessThanOrEqual(m.trueAge(id) + 1000)
      }),
      { numRuns: 300 },
    )
  })

  it('uptime always counts toward the age', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(event, { maxLength: 30 }), async events => {
        const m = await machine()
        await play(m, events)
        await m.run(5000)
        const before = new Map([...m.sealedAt.keys()].map(id => [id, m.age(id) as number]))
        m.pass(DAY)
        for (const [id, age] of before) expect(m.age(id)).toBeGreaterThanOrEqual(age + DAY)
      }),
      { numRuns: 150 },
    )
  })

  it('a clock change during downtime adds no age in the first minutes', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(event, { maxLength: 15 }), jump, duration, async (events, setBy, closed) => {
        const m = await machine()
        await play(m, events)
        await m.run(5000)
        const before = new Map([...m.sealedAt.keys()].map(id => [id, m.age(id) as number]))
        const reported = m.events.length
        await m.reopenAfter(closed, setBy)
        await m.run(4 * MINUTE)
        const counted = m.events.slice(reported).filter(step => step.counted)
        // The restart may confirm earlier downtime.
        const confirmedMs = counted.reduce((sum, { stepMs }) => sum + stepMs, 0)
        for (const [id, age] of before)
          expect(m.age(id) ?? 0).toBeLessThanOrEqual(age + 4 * MINUTE + 5000 + confirmedMs)
        if (Math.abs(setBy) > HOUR)
          expect(counted.filter(({ stepMs }) => Math.abs(stepMs - closed - setBy) < 5000)).toEqual([])
      }),
      { numRuns: 150 },
    )
  })
})

it('ClockStateFile does not leak descriptors on repeated ENOSPC', async () => {
  const fs = new SimulatedFileSystem()
  await fs.createDirectory('/log')
  const state = { wall: 0, openCount: 1, steps: [] }
  const first = new ClockStateFile(fs, '/log')
  await first.write(state)
  await first.close()
  fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: ({ kind }) => kind === 'write' })
  const second = new ClockStateFile(fs, '/log')
  for (let i = 0; i < 3; i++) await expect(second.write(state)).rejects.toMatchObject({ code: 'ENOSPC' })
  expect(fs.openFiles).toBe(0)
})
