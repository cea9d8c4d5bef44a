import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { ModelView } from '../../helpers/projections/model-view.js'
import { turns } from '../../helpers/waiting.js'

const track = closeAfterEach()

it("starts an empty view after the entries that retention is removing, with from: 'start'", async () => {
  const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
  const earlier = await openLog(fs)
  for (let n = 0; n < 4; n++) await Promise.all([earlier.append('e'), earlier.rotate()])
  await earlier.close()

  const wal = track(await openLog(fs, { retention: { maxSegments: 2 }, clock }))
  const [syncing, synced] = [deferred<void>(), deferred<void>()]
  fs.slow = ({ kind, path }) => {
    if (kind !== 'sync' || !path.includes('manifest')) return undefined
    syncing.resolve()
    return synced.promise
  }
  await clock.advance(10)
  await syncing.promise

  // A view that has applied entry 1 could never continue if it had not also reached entry 3.
  const view = new ModelView()
  const run = view.start(wal, 'view', { from: 'start' })
  await turns(100)
  synced.resolve()
  await run.caughtUp()
  expect(view.indexes).toEqual([4])
})

it.each([false, true])("starts a listed view that 'drop-oldest' has passed, restart: %s", async restarts => {
  const fs = new SimulatedFileSystem()
  const retention = { maxBytes: 1 << 20, whenFull: 'drop-oldest', holdForConsumers: ['view'] } as const
  let wal = track(await openLog(fs, { retention, startIndex: 101 }))
  for (let n = 0; n < 40; n++) await wal.append('e'.repeat(50_000))
  expect(wal.firstIndex).toBeGreaterThan(101)
  expect(wal.consumers()).toMatchObject([{ name: 'view', checkpointIndex: 100 }])
  if (restarts) {
    await wal.close()
    wal = track(await openLog(fs, { retention }))
  }

  const view = new ModelView()
  const run = view.start(wal, 'view', { from: 'start' })
  await Promise.race([run.running, wal.waitForProcessed('view', 140)])
  expect(view.indexes.at(-1)).toBe(140)
  expect(view.indexes[0]).toBeGreaterThan(101)

  await run.stop()
  await expect(new ModelView().start(wal, 'view', { from: 'start' }).running).rejects.toThrow('has run before')
})
