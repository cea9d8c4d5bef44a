import { describe, expect, it } from 'vitest'
import { backupWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, json } from '../../../src/index.js'
import { walError } from '../../helpers/waiting.js'
import { catchUp, closeAfterTest, count, dataOf, feed, increment, logAt, storeOn, upTo } from './helpers.js'

const retention = { deleteConsumed: true, holdForConsumers: ['job'] }

async function start(disk: SimulatedFileSystem, root: string) {
  const input = await logAt(disk, `${root}/input-job`, { retention, segmentMaxBytes: 2 ** 12 })
  const [changelog, output] = [await logAt(disk, `${root}/changelog`), await logAt(disk, `${root}/output`)]
  return { input, changelog, output, store: await storeOn(changelog, output) }
}

async function expectRestorable(disk: SimulatedFileSystem, root: string): Promise<number> {
  const { store, input, output } = await start(disk, root)
  const restored = store.get('n') ?? 0
  await input.append('new')
  await catchUp(store, input)
  expect(await dataOf(output)).toEqual(upTo(input.lastIndex))
  return restored
}

describe('store.backup()', () => {
  it('copies the logs under traffic, so that they resume together', async () => {
    const disk = new SimulatedFileSystem()
    const { input, store } = await start(disk, '/live')
    void store.process(input, 'job', count, { checkpointIntervalMs: 1 })
    let isFeeding = true
    const feeding = (async () => {
      while (isFeeding) await input.waitForProcessed('job', (await input.append('x'.repeat(500))) - 1)
    })()
    const acknowledged: number[] = []
    for (const n of upTo(8)) {
      await input.waitForProcessed('job', input.lastIndex + 1)
      acknowledged.push(store.get('n'))
      const expected = ['changelog', 'output', 'input-job'].map(name => ({ directory: `/${n}/${name}`, warnings: [] }))
      expect(await store.backup(`/${n}`)).toMatchObject(expected)
    }
    isFeeding = false
    await feeding

    for (const n of upTo(8)) expect(await expectRestorable(disk, `/${n}`)).toBeGreaterThanOrEqual(acknowledged[n - 1]!)
  })

  it('leaves a whole backup or none after power loss at each operation', async () => {
    const disk = new SimulatedFileSystem()
    const { input, store } = await start(disk, '/live')
    await feed(input, 3)
    await catchUp(store, input)
    const images: SimulatedFileSystem[] = []
    disk.onOperation = ({ number }) => void images.push(disk.crashImage({ seed: number % 2 }))
    await store.backup('/copy')
    disk.onOperation = undefined

    for (const image of images) if (await image.stat('/copy')) expect(await expectRestorable(image, '/copy')).toBe(3)
    expect(await expectRestorable(disk.crash({ seed: 0 }), '/copy')).toBe(3)
  })

  it('leaves nothing after an abort or a failed copy, and never replaces a directory', async () => {
    const disk = new SimulatedFileSystem()
    const { input, store } = await start(disk, '/live')
    await catchUp(store, input)
    await walError(store.backup('/live'), 'WAL_IO')

    const stop = new AbortController()
    const aborted = store.backup('/copy', { signal: stop.signal })
    disk.onOperation = ({ path }) => void (path?.includes('/output') && stop.abort(new Error('stopped')))
    await expect(aborted).rejects.toThrow('stopped')
    input.backup = () => Promise.reject(new TypeError('failed'))
    await expect(store.backup('/copy')).rejects.toThrow('failed')
    expect(await disk.list('/')).toEqual(['live'])
    await store.update(increment)
  })

  it('does not begin after close(), when another store may be committing', async () => {
    const disk = new SimulatedFileSystem()
    const { store } = await start(disk, '/live')
    await Promise.all([walError(store.backup('/copy'), 'WAL_CLOSED'), store.close()])
    expect(await disk.stat('/copy')).toBeUndefined()
  })

  it('warns of an input that it cannot copy', async () => {
    const disk = new SimulatedFileSystem()
    const { input, changelog, output, store } = await start(disk, '/live')
    await feed(input, 1)
    await catchUp(store, input)
    await store.close()

    const reopened = await storeOn(changelog, output)
    const warningsOf = async (directory: string) => (await reopened.backup(directory)).flatMap(each => each.warnings)
    expect(await warningsOf('/not-started')).toEqual([expect.stringContaining('has no input')])
    await catchUp(reopened, input, count, { name: 'renamed', from: 2 })
    expect(await warningsOf('/renamed')).toEqual([])
    const follower = closeAfterTest(await followWal(input.directory, { fileSystem: disk, encoding: json() }))
    void reopened.process(follower, 'job', count, { directory: '/checkpoints' })
    expect(await warningsOf('/follower')).toEqual([expect.stringContaining("lacks the input of 'job'")])
  })
})

it('warns of a separate backup of a changelog with an output, unless its store is closed', async () => {
  const fileSystem = new SimulatedFileSystem()
  const { changelog, output, store } = await start(fileSystem, '/live')
  let copies = 0
  const countWarnings = async (log: typeof changelog) => {
    const inside = await log.backup(`/${++copies}`)
    const outside = await backupWal(log.directory, `/${++copies}`, { fileSystem })
    return [inside.warnings.length, outside.warnings.length]
  }
  expect([await countWarnings(changelog), await countWarnings(output)]).toEqual([
    [1, 1],
    [0, 0],
  ])
  expect((await verifyWal(changelog.directory, { fileSystem })).findings).toEqual([])
  expect((await backupWal('/1', '/restored', { fileSystem })).warnings).toEqual([])

  await store.close()
  expect(await countWarnings(changelog)).toEqual([0, 0])
  await storeOn(changelog)
  expect(await countWarnings(changelog)).toEqual([0, 0])
})
