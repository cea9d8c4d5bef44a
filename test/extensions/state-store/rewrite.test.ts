import { expect, it } from 'vitest'
import { Changelog } from '../../../src/extensions/state-store/changelog.js'
import { recover } from '../../../src/extensions/state-store/recovery.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { walError } from '../../helpers/waiting.js'
import { dataOf, logAt, setUp, stateOf, storeOn, upTo } from './helpers.js'

async function start(disk: SimulatedFileSystem) {
  const open = (path: string) => logAt(disk, path, { segmentMaxBytes: 2 ** 20 })
  const [changelog, output] = [await open('/state'), await open('/out')]
  return { changelog, output, store: await storeOn(changelog, output) }
}

/** A state of four slices. */
const fill = ({ store }: Pick<Awaited<ReturnType<typeof start>>, 'store'>) =>
  store.update(tx => upTo(30).map(n => tx.set(`k${n}`, String(n).padEnd(30_000))))

it('commits between the slices of a rewrite, and survives power loss at each of its operations', async () => {
  const disk = new SimulatedFileSystem()
  const { store, changelog } = await start(disk)
  await fill({ store })

  const states = [stateOf(store)]
  const crashes: { image: SimulatedFileSystem; acknowledged: number }[] = []
  // Seed 0 loses every unsynced write, and seed 1 none. The others tear them.
  disk.onOperation = ({ number }) => {
    for (const seed of IS_SOAK ? [0, 1, number] : [number % 3 === 2 ? number : number % 3])
      crashes.push({ image: disk.crashImage({ seed }), acknowledged: states.length - 1 })
  }
  const compacted = store.compact()
  const { lastIndex } = changelog
  // Changes keys on both sides of the copy.
  for (const n of upTo(5)) {
    await store.update(tx => {
      for (const key of [`k${n}`, `k${31 - n}`]) tx.delete(key)
      for (const key of [`k${n - 2}`, `k${25 - n}`, `new${n}`]) tx.set(key, n)
      tx.emit(n)
    })
    states.push(stateOf(store))
    if (n === 2)
      expect(JSON.stringify(await changelog.replay({ from: lastIndex }).toArray()).length).toBeLessThan(800_000)
  }
  await compacted
  disk.onOperation = undefined
  expect(changelog.firstIndex).toBeGreaterThan(lastIndex)

  for (const { image, acknowledged } of [...crashes, { image: disk.crash({ seed: 0 }), acknowledged: 5 }]) {
    const { store, changelog, output } = await start(image)
    const results = await dataOf(output)
    expect([acknowledged, acknowledged + 1]).toContain(results.length)
    expect(stateOf(store)).toEqual(states[results.length])
    await store.close()
    await Promise.all([changelog.close(), output.close()])
  }
})

it('copies a key whose deletion is taken back between two slices', async () => {
  const { store, changelog, output } = await start(new SimulatedFileSystem())
  await fill({ store })
  const compacted = store.compact()
  await store.update(tx => tx.set('first', 1))
  const failed = store.update(tx => {
    tx.delete('k30')
    throw new Error('Changed my mind')
  })
  await expect(failed).rejects.toThrow('Changed my mind')
  await compacted
  await store.close()
  expect((await storeOn(changelog, output)).has('k30')).toBe(true)
})

it('keeps no key of an interrupted rewrite for an undo', async () => {
  const disk = new SimulatedFileSystem()
  const { store, changelog } = await start(disk)
  await fill({ store })
  const { lastIndex } = changelog
  let image: SimulatedFileSystem | undefined
  changelog.once('commit', () => (image = disk.crashImage({ seed: 1 })))
  await store.compact()

  const crashed = await logAt(image, '/state')
  expect(crashed.lastIndex).toBeGreaterThan(lastIndex)
  expect((await recover(new Changelog(crashed), undefined, false)).undo).toEqual([])
})

it('starts a compaction anew if it is requested during a rewrite', async () => {
  const { store, changelog } = await setUp()
  await store.update(tx => tx.set('a', 'secret'))
  await fill({ store })
  const first = store.compact()
  await store.update(() => undefined)
  await store.update(tx => tx.delete('a'))
  await Promise.all([first, store.compact()])
  expect(JSON.stringify(await dataOf(changelog))).not.toContain('secret')
})

it('rejects a compaction when the disk fills up, and finishes its rewrite later', async () => {
  const { store, changelog, output } = await setUp()
  await fill({ store })
  changelog.once('commit', () => changelog.setDisk('full'))
  await walError(store.compact(), 'WAL_NO_SPACE')
  changelog.setDisk('ok')
  await changelog.resume()
  await store.close()
  expect((await storeOn(changelog, output)).keys()).toHaveLength(30)
})
