import { describe, expect, it } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { openLogWithDefaults } from '../helpers/open-log.js'
import { turns } from '../helpers/waiting.js'

const open = openLogWithDefaults({ rotation: { maxEntries: 3 } })

/** What a log would be if everything took effect at the call. */
class Model {
  first = 1
  entries: string[] = []

  get last(): number {
    return this.first + this.entries.length - 1
  }

  append(data: string): number {
    this.entries.push(data)
    return this.last
  }

  truncateBefore(n: number): boolean {
    if (n > this.last + 1) return false
    if (n > this.first) {
      this.entries = this.entries.slice(n - this.first)
      this.first = n
    }
    return true
  }

  truncateAfter(n: number): boolean {
    if (n > this.last || n < this.first - 1) return false
    this.entries = this.entries.slice(0, n - this.first + 1)
    return true
  }

  reset(n: number): boolean {
    this.entries = []
    this.first = n
    return true
  }
}

type Step = { name: string; run: (wal: Wal<string>, model: Model, at: string) => Promise<void> }

const told = (call: Promise<unknown>) =>
  call.then(
    () => 'done',
    error => error.code as string,
  )

function cut(call: 'truncateBefore' | 'truncateAfter' | 'reset', n: number): Step {
  return {
    name: `${call}(${n})`,
    async run(wal, model) {
      const outcome = told(wal[call](n))
      const expected = model[call](n) ? 'done' : 'WAL_INDEX_OUT_OF_RANGE'
      expect(wal.lastIndex).toBe(model.last)
      expect(await outcome).toBe(expected)
    },
  }
}

const append: Step = {
  name: 'append',
  async run(wal, model, at) {
    const index = model.append(at)
    const appended = wal.append(at)
    expect(wal.lastIndex).toBe(index)
    expect([index, 'WAL_TRUNCATED']).toContain(await appended.catch(error => error.code))
  },
}

const rotate: Step = { name: 'rotate', run: async wal => void (await wal.rotate()) }

const steps = [
  cut('truncateBefore', 4),
  cut('truncateBefore', 9),
  cut('truncateAfter', 3),
  cut('truncateAfter', 7),
  cut('reset', 1),
  cut('reset', 20),
  append,
  rotate,
]

async function contentOf(wal: Wal<string>): Promise<string[]> {
  const content: string[] = []
  for await (const { data } of wal.replay()) content.push(data)
  return content
}

async function assertIs(wal: Wal<string>, model: Model): Promise<void> {
  expect([wal.firstIndex, wal.lastIndex, wal.committedIndex]).toEqual([model.first, model.last, model.last])
  expect(await contentOf(wal)).toEqual(model.entries)
}

/** Everything at once, nothing awaited; then the log is what the model is, goes on, and is so again after a reopening. */
async function play(program: readonly Step[]): Promise<void> {
  const fs = new SimulatedFileSystem()
  const wal = await open(fs)
  const model = new Model()
  await wal.appendBatch(Array.from({ length: 10 }, (_, i) => `entry ${i + 1}`))
  for (let i = 1; i <= 10; i++) model.append(`entry ${i}`)
  await Promise.all(program.map((step, i) => step.run(wal, model, `step ${i}`)))
  await wal.sync()
  await assertIs(wal, model)
  expect(await wal.append('acknowledged')).toBe(model.append('acknowledged'))
  expect((await wal.get(model.last)).data).toBe('acknowledged')
  expect((await wal.verify()).findings).toEqual([])
  await wal.close()
  const again = await open(fs)
  await assertIs(again, model)
  await again.close()
}

describe('cuts that meet, none of them awaited', () => {
  it.each(steps)('$name before any other two', async first => {
    for (const second of steps) for (const third of steps) await play([first, second, third])
  })

  it('are judged by the log as it will be in their turn', async () => {
    const wal = await open()
    await wal.appendBatch(Array.from({ length: 100 }, (_, i) => `${i}`))
    const before = wal.truncateBefore(80)
    await expect(wal.truncateAfter(50)).rejects.toMatchObject({
      code: 'WAL_INDEX_OUT_OF_RANGE',
      firstIndex: 80,
      lastIndex: 100,
    })
    const reset = wal.reset(500)
    expect([wal.firstIndex, wal.lastIndex]).toEqual([500, 499])
    await expect(wal.truncateAfter(60)).rejects.toMatchObject({ firstIndex: 500, lastIndex: 499 })
    await Promise.all([before, reset])
    expect(await wal.append('on')).toBe(500)
  })
})

/** Makes calls of the file system last a few turns of the loop, each another number. */
function shuffle(fs: SimulatedFileSystem, seed: number): void {
  let state = seed
  fs.slow = () => {
    state = (state * 1103515245 + 12345) % 2147483648
    return turns(state % 4)
  }
}

describe('retention beside a cut', () => {
  it('never removes what a truncateAfter was promised, whenever the two meet', async () => {
    for (let round = 0; round < 120; round++) {
      const fs = new SimulatedFileSystem()
      const retention = { maxSegments: 2 }
      const wal = await open(fs, { rotation: { maxEntries: 2 }, retention })
      shuffle(fs, round + 1)
      const appends = Array.from({ length: 40 }, (_, i) => wal.append(`${i}`).catch(error => error.code))
      await turns(round)
      const n = Math.max(wal.firstIndex - 1, Math.min(wal.lastIndex, wal.firstIndex + (round % 3)))
      const outcome = await told(wal.truncateAfter(n))
      expect(['done', 'WAL_INDEX_OUT_OF_RANGE']).toContain(outcome)
      const added = await wal.append('acknowledged')
      expect(wal.firstIndex).toBeLessThanOrEqual(wal.lastIndex + 1)
      expect((await wal.get(added)).data).toBe('acknowledged')
      await Promise.all(appends)
      await wal.close()
    }
  })
})

describe('reset to a large index', () => {
  it.each([1e9, 1e10, Number.MAX_SAFE_INTEGER - 10])('%d takes no memory and goes on', async index => {
    const wal = await open()
    await wal.append('x')
    const before = process.memoryUsage().arrayBuffers
    await wal.reset(index)
    expect(await wal.append('y')).toBe(index)
    expect(process.memoryUsage().arrayBuffers - before).toBeLessThan(32 << 20)
    expect((await wal.get(index)).data).toBe('y')
  })
})

it('waiting for an index that was just cut off ends with the entry that gets it next', async () => {
  const wal = await open()
  const before = told(wal.append('before'))
  const cut = wal.truncateAfter(0)
  const waiting = wal.waitForCommit(1).then(() => wal.committedIndex)
  expect([await before, await cut, wal.committedIndex]).toEqual(['WAL_TRUNCATED', undefined, 0])
  await turns()
  await wal.append('after')
  expect(await waiting).toBe(1)
  await wal.close()
})
