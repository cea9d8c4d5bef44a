import { expect, it, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { snapshotStore } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'

const track = closeAfterEach()

async function setUp() {
  const fileSystem = new SimulatedFileSystem()
  const wal = track(await openLog(fileSystem, { retention: { maxSegments: 2 }, clock: new ManualClock() }))
  await wal.append('first')
  const save = (name: string) => snapshotStore(`${directory}/snapshots/${name}`, { fileSystem }).save(wal, 1, 'state')
  return { fileSystem, holds: internalsOf(wal)!.log.retention!.holds, save }
}

it('lists as many folders for the first save of the twentieth store as for that of the second', async () => {
  const { fileSystem, holds, save } = await setUp()
  const list = vi.spyOn(fileSystem, 'list')
  const listings: number[] = []
  for (let store = 0; store < 20; store++) {
    list.mockClear()
    await save(`store-${store}`)
    listings.push(list.mock.calls.length)
  }
  expect(listings.at(-1)).toBe(listings[1])
  expect(holds.savedStates).toHaveLength(20)
})

it('keeps the hold of a first save if an older listing ends after it', async () => {
  const { fileSystem, holds, save } = await setUp()
  await save('early')
  const [listed, released] = [deferred<void>(), deferred<void>()]
  const list = fileSystem.list.bind(fileSystem)
  vi.spyOn(fileSystem, 'list').mockImplementation(async path => {
    if (path.endsWith('/early')) {
      listed.resolve()
      await released.promise
    }
    return list(path)
  })

  const refreshing = holds.refresh()
  await listed.promise
  await save('late')
  released.resolve()
  await refreshing
  expect(holds.savedStates.map(({ stateName }) => stateName)).toEqual(['early', 'late'])
})
