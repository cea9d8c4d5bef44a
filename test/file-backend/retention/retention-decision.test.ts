import { describe, expect, it } from 'vitest'
import { decideRetention, type RetentionInput } from '../../../src/file-backend/retention/retention-policy.js'
import fc from '../../helpers/fast-check.js'

interface FakeSegment {
  lastIndex: number
  sealed: boolean
  isEmpty: boolean
  age: number
}

const NONE = Number.POSITIVE_INFINITY

/** Segments of ten entries and 100 bytes, sealed one minute apart. The last one is active. */
function segments(count: number): FakeSegment[] {
  return Array.from({ length: count }, (_, i) => ({
    lastIndex: (i + 1) * 10,
    sealed: i < count - 1,
    isEmpty: false,
    age: (count - 1 - i) * 60_000,
  }))
}

type Input = RetentionInput<FakeSegment>

function inputFor(input: Partial<Input & Input['limits']>): Input {
  const { maxSegments = NONE, maxAgeMs = NONE, ...rest } = input
  return {
    segments: segments(5),
    limits: { maxSegments, maxAgeMs },
    ageOf: segment => segment.age,
    sizeOf: () => 100,
    excessBytes: 0,
    deleteConsumed: false,
    heldFrom: NONE,
    pinnedFrom: NONE,
    ...rest,
  }
}

function decide(input: Parameters<typeof inputFor>[0]) {
  return { upTo: decideRetention(inputFor(input)).at(-1)?.lastIndex ?? 0 }
}

describe('decideRetention()', () => {
  it('keeps everything without a limit', () => {
    expect(decide({}).upTo).toBe(0)
  })

  it('applies maxSegments, counting the active segment', () => {
    expect(decide({ maxSegments: 5 }).upTo).toBe(0)
    expect(decide({ maxSegments: 3 }).upTo).toBe(20)
    expect(decide({ maxSegments: 1 }).upTo).toBe(40)
  })

  it('counts a segment and its continuations as one, and deletes them together', () => {
    const chain = segments(5)
    const input = { segments: chain, continuations: new Set(chain.slice(1, 3)) }
    expect([3, 2, 1].map(maxSegments => decide({ ...input, maxSegments }).upTo)).toEqual([0, 30, 40])
  })

  it('applies maxBytes', () => {
    expect(decide({ excessBytes: 100 }).upTo).toBe(10)
    expect(decide({ excessBytes: 101 }).upTo).toBe(20)
    expect(decide({ excessBytes: 1000 }).upTo).toBe(40)
  })

  it('applies maxAgeMs', () => {
    expect(decide({ maxAgeMs: 120_000 }).upTo).toBe(20)
    expect(decide({ maxAgeMs: 240_000 }).upTo).toBe(0)
  })

  it('ignores maxAgeMs while ages are unknown and still applies the other limits', () => {
    expect(decide({ maxAgeMs: 1, ageOf: () => undefined }).upTo).toBe(0)
    expect(decide({ maxAgeMs: 1, maxSegments: 4, ageOf: () => undefined }).upTo).toBe(10)
  })

  it('stops at the first segment that has not expired', () => {
    const ages = [0, 300_000, 300_000, 300_000, 300_000]
    const chain = segments(5).map((segment, i) => ({ ...segment, age: ages[i] as number }))
    expect(decide({ segments: chain, maxAgeMs: 60_000 }).upTo).toBe(0)
  })

  it('keeps segments that a consumer has not processed', () => {
    expect(decide({ maxSegments: 1, heldFrom: 21 }).upTo).toBe(20)
    expect(decide({ maxSegments: 1, heldFrom: 20 }).upTo).toBe(10)
    expect(decide({ deleteConsumed: true, heldFrom: 51 }).upTo).toBe(40)
  })

  it('overrides a hold only as far as a waiting write requires', () => {
    const shortage = (bytes: number) => ({ bytes, neededFrom: NONE, ignoresLimits: true })
    expect(decide({ maxSegments: 1, heldFrom: 1, shortage: shortage(101) }).upTo).toBe(20)
    expect(decide({ heldFrom: 1, shortage: shortage(401) }).upTo).toBe(50)
  })

  it('never selects an empty active segment, whose replacement would free nothing', () => {
    const chain = segments(2).map(segment => ({ ...segment, isEmpty: !segment.sealed }))
    expect(decide({ segments: chain, shortage: { bytes: 1000, neededFrom: NONE, ignoresLimits: true } }).upTo).toBe(10)
  })

  it('deletes only expired segments for a write that may not ignore the limits', () => {
    expect(decide({ maxSegments: 4, shortage: { bytes: 300, neededFrom: NONE, ignoresLimits: false } }).upTo).toBe(10)
  })

  it('never deletes segments pinned by a backup', () => {
    expect([20, 21].map(pinnedFrom => decide({ maxSegments: 1, pinnedFrom }).upTo)).toEqual([10, 20])
    expect(decide({ maxSegments: 1, pinnedFrom: 15 }).upTo).toBe(10)
  })

  it('deletes only a prefix, and nothing that is pinned or needed', () => {
    const index = fc.integer({ min: 0, max: 70 })
    const limit = fc.oneof(fc.integer({ min: 1, max: 700 }), fc.constant(NONE))
    const bytes = fc.nat(700)
    const drawn = fc.record({
      segments: fc.integer({ min: 1, max: 6 }).map(segments),
      maxSegments: limit,
      maxAgeMs: limit,
      excessBytes: bytes,
      deleteConsumed: fc.boolean(),
      heldFrom: index,
      pinnedFrom: index,
      shortage: fc.record({ bytes, neededFrom: index, ignoresLimits: fc.boolean() }),
    })
    fc.assert(
      fc.property(drawn, input => {
        const remove = decideRetention(inputFor(input))
        expect(input.segments.slice(0, remove.length)).toEqual(remove)
        for (const [i, { sealed, lastIndex }] of remove.entries()) {
          const isForWrite = i * 100 < input.shortage.bytes
          expect(lastIndex).toBeLessThan(
            Math.min(input.pinnedFrom, isForWrite ? input.shortage.neededFrom : input.heldFrom),
          )
          expect(sealed || isForWrite).toBe(true)
        }
      }),
      { seed: 20261122 },
    )
  })
})
