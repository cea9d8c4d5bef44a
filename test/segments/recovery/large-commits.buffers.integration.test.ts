import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal } from '../../../src/index.js'
import fc from '../../helpers/fast-check.js'
import { type BytesWal, directory, openBytes } from '../../helpers/open-log.js'

/** Sizes near the read windows and the commit size limit. */
const BOUNDARIES = [256 << 10, 512 << 10, 750_000]
const around = fc
  .tuple(fc.constantFrom(...BOUNDARIES), fc.constantFrom(-80, -33, -1, 0, 1, 32, 80))
  .map(([at, by]) => Math.min(at + by, 750_000))
const size = fc.oneof(
  { weight: 3, arbitrary: fc.nat({ max: 2000 }) },
  { weight: 2, arbitrary: fc.nat({ max: 750_000 }) },
  { weight: 2, arbitrary: around },
)
/** A batch of 1 to 4 entries, and whether it is awaited before the next one. */
const step = fc.record({ sizes: fc.array(size, { minLength: 1, maxLength: 4 }), awaited: fc.boolean() })
const program = fc.array(step, { minLength: 1, maxLength: 3 })

const dataOf = (index: number, bytes: number) => Buffer.alloc(bytes, `entry ${index} `)

interface Run {
  fs: SimulatedFileSystem
  /** Sizes of the entries, in order. */
  model: number[]
  acknowledged: () => number
}

async function run(format: 'binary' | 'ndjson', steps: readonly { sizes: number[]; awaited: boolean }[]): Promise<Run> {
  const fs = new SimulatedFileSystem()
  const wal = await openBytes(fs, { format })
  const model: number[] = []
  let acknowledged = 0
  for (const { sizes, awaited } of steps) {
    const batch = sizes.map((bytes, i) => dataOf(model.length + 1 + i, bytes))
    model.push(...sizes)
    const done = wal.appendBatch(batch).then(({ lastIndex }) => {
      acknowledged = lastIndex
    })
    // The crash may reject batches in flight.
    done.catch(() => undefined)
    if (awaited) await done
  }
  return { fs, model, acknowledged: () => acknowledged }
}

async function expectAllOf(wal: BytesWal, model: readonly number[]): Promise<void> {
  const indexes: number[] = []
  for await (const { index, data } of wal.replay()) {
    expect(data.equals(dataOf(index, model[index - 1]!))).toBe(true)
    indexes.push(index)
  }
  expect(indexes).toEqual(Array.from({ length: wal.lastIndex }, (_, i) => i + 1))
}

/** Recovers twice, with an append in between. All acknowledged entries must survive, and batches must be atomic. */
async function expectRecovered(left: SimulatedFileSystem, run: Run, steps: readonly { sizes: number[] }[]) {
  const acknowledged = run.acknowledged()
  const ends = steps.map((_, i) => steps.slice(0, i + 1).reduce((sum, { sizes }) => sum + sizes.length, 0))
  const wal = await openBytes(left)
  expect(wal.lastIndex).toBeGreaterThanOrEqual(acknowledged)
  expect([0, ...ends]).toContain(wal.lastIndex)
  await expectAllOf(wal, run.model)
  const model = [...run.model.slice(0, wal.lastIndex), 300_000]
  await wal.append(dataOf(wal.lastIndex + 1, 300_000))
  const again = await openBytes(left.kill())
  expect(again.lastIndex).toBe(model.length)
  await expectAllOf(again, model)
  expect(await again.verify()).toMatchObject({ ok: true })
  await again.close()
}

describe.each(['binary', 'ndjson'] as const)('commits larger than a read window with format %s', format => {
  it('recovers all acknowledged batches atomically', async () => {
    await fc.assert(
      fc.asyncProperty(program, fc.integer({ min: 0, max: 9 }), fc.boolean(), async (steps, seed, power) => {
        const ran = await run(format, steps)
        const left = power ? ran.fs.crash({ seed }) : ran.fs.kill({ seed })
        await expectRecovered(left, ran, steps)
      }),
      { numRuns: 25 },
    )
  })

  it('recovers a commit with thousands of entries', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs, { format })
    const batch = Array.from({ length: 3000 }, (_, i) => dataOf(i + 1, 200))
    await wal.appendBatch(batch)
    await wal.appendBatch(batch)
    const killed = fs.kill()
    const again = await openBytes(killed)
    expect([again.lastIndex, again.recoveryReport.discardedBytes]).toEqual([6000, 0])
    await again.close()
    expect(await verifyWal(directory, { fileSystem: killed })).toMatchObject({ ok: true, entries: 6000 })
  })

  it('can be followed and verified', async () => {
    const sizes = [10, 300_000, 10, 600_000, 750_000, 10]
    const ran = await run(format, [
      { sizes, awaited: true },
      { sizes, awaited: true },
    ])
    const follower = await followWal(directory, { fileSystem: ran.fs })
    await follower.waitForCommit(12)
    await expectAllOf(follower as unknown as BytesWal, ran.model)
    expect(await follower.verify()).toMatchObject({ ok: true, entries: 12 })
    await follower.close()
  })
})
