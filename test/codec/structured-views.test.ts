import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { snapshotStore, structured } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

type Views = ArrayBufferView[]

/** Each stores the views, and calls `check` with a function that reads them back. */
const STORES: Record<string, (views: Views, check: (read: () => Promise<Views>) => Promise<void>) => Promise<void>> = {
  async 'an entry'(views, check) {
    await using wal = await openLog(undefined, { encoding: structured<Views>() })
    const index = await wal.append(views)
    await check(async () => (await wal.get(index)).data)
  },
  async 'a snapshot'(views, check) {
    const fileSystem = new SimulatedFileSystem()
    await using wal = await openLog(fileSystem)
    const snapshots = snapshotStore<Views>('/snapshots', { fileSystem })
    await snapshots.save(wal, await wal.append('change'), views)
    await check(async () => (await snapshots.load(wal))!.state)
  },
}

const views: Views = [
  Uint8Array.of(1, 2, 3),
  Int16Array.of(1, 2, 3).subarray(1),
  Float64Array.of(1.5),
  new BigInt64Array(40).fill(-1n),
  Buffer.from('tea'),
  Buffer.alloc(0),
  new DataView(Uint8Array.of(1, 2, 3).buffer, 1),
]

describe.each(Object.entries(STORES))('the typed arrays and DataViews of %s', (_, store) => {
  it('keep their class and content, and own exactly their bytes', () =>
    store(views, async read => {
      const decoded = await read()
      expect(decoded).toStrictEqual(views)
      expect(decoded.map(({ buffer }) => buffer.byteLength)).toEqual(views.map(({ byteLength }) => byteLength))
    }))

  it('can be changed without changing a later read', () =>
    store(views, async read => {
      for (const { buffer } of await read()) new Uint8Array(buffer).fill(0)
      expect(await read()).toStrictEqual(views)
    }))

  it('stay one object if they occur twice', () =>
    store([views[0]!, views[0]!], async read => {
      const [first, second] = await read()
      expect(first).toBe(second)
    }))
})
