import { expect, it } from 'vitest'
import { openStateStore, type StateStore } from '../../../src/extensions/state-store/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { WalOptions } from '../../../src/index.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { walError } from '../../helpers/waiting.js'
import { catchUp, dataOf, emitTooMuch, increment, type Log, logAt, SMALL_BATCHES, type Step, upTo } from './helpers.js'

/** Takes several parts, and depends on the time at which it runs. Every third entry has no result. */
const step: Step = ({ index }, tx) => {
  increment(tx)
  for (const key of tx.keys('part/')) tx.delete(key)
  for (const part of 'ab') tx.set(`part/${index}${part}`, part.repeat(3000))
  if (index % 3 === 0) return
  tx.set('results', [...(tx.get('results') ?? []), process.hrtime()])
  tx.emit(tx.get('results').at(-1))
}

async function openLogs(disk: SimulatedFileSystem, sync: WalOptions['sync']) {
  const open = (path: string) => logAt(disk, path, { sync, ...SMALL_BATCHES, segmentMaxBytes: 2 ** 14 })
  return { input: await open('/in'), changelog: await open('/state'), output: await open('/out') }
}

/** Returns the number of entries that the state includes. */
async function expectWhole(store: StateStore, output: Log): Promise<number> {
  const n = store.get('n') ?? 0
  expect(store.keys('part/')).toEqual(n === 0 ? [] : [`part/${n}a`, `part/${n}b`])
  expect(await dataOf(output)).toEqual(store.get('results') ?? [])
  return n
}

/** Calls `onImage` with what power loss would leave before each operation of `work`. */
async function withImages<T>(
  disk: SimulatedFileSystem,
  seedsFor: (operation: number) => number[],
  onImage: (image: SimulatedFileSystem) => void,
  work: () => Promise<T>,
): Promise<T> {
  disk.onOperation = ({ number }) => {
    for (const seed of seedsFor(number)) onImage(disk.crashImage({ seed }))
  }
  const result = await work()
  disk.onOperation = undefined
  return result
}

// Seed 0 loses every unsynced write, and seed 1 none. The others tear them.
const oneSeed = (operation: number) => [operation % 3 === 2 ? operation : operation % 3]
const allSeeds = (operation: number) => [0, 1, operation]

it.each(IS_SOAK ? (['never', 'always'] as const) : (['never'] as const))(
  'keeps state, results and position together after power loss at every operation, also during recovery (sync: %s)',
  async sync => {
    const disk = new SimulatedFileSystem()
    const logs = await openLogs(disk, sync)
    const crashes: { image: SimulatedFileSystem; acknowledged: number; isSecond?: true }[] = []
    let processed = 0

    const workload = async () => {
      const store = await openStateStore(logs.changelog, { output: logs.output })
      const running = store.process(logs.input, 'job', step)
      for (const index of upTo(4)) {
        await logs.input.waitForProcessed('job', await logs.input.append(index))
        processed = index
        if (index !== 2) continue
        const refused = store.update(tx => {
          tx.set('part/refused', 0)
          emitTooMuch(tx)
        })
        await walError(refused, 'WAL_BATCH_TOO_LARGE')
        await store.compact()
      }
      await Promise.all([store.close(), running])
    }
    await withImages(
      disk,
      IS_SOAK ? allSeeds : oneSeed,
      image => crashes.push({ image, acknowledged: processed }),
      workload,
    )

    const recovered = new Set<number>()
    for (const [number, { image, acknowledged, isSecond }] of crashes.entries()) {
      const { input, changelog, output } = await openLogs(image, sync)
      const open = () => openStateStore(changelog, { output })
      const crashesAgain = !isSecond && number % (IS_SOAK ? 4 : 40) === 0
      const onImage = (image: SimulatedFileSystem) => crashes.push({ image, acknowledged, isSecond: true })
      const first = await (crashesAgain ? withImages(image, oneSeed, onImage, open) : open())
      const n = await expectWhole(first, output)
      expect([acknowledged, acknowledged + 1]).toContain(n)
      recovered.add(n)

      // Parts that recovery has failed to undo would now precede a committed mark.
      await first.close()
      const second = await open()
      expect(await expectWhole(second, output)).toBe(n)
      await input.append(0)
      await catchUp(second, input, step)
      expect(await expectWhole(second, output)).toBe(input.lastIndex)
      await second.close()
    }
    expect([...recovered]).toEqual([0, 1, 2, 3, 4])
  },
)
