// What the saves of a large scanLog() view cost: bytes on the disk, and time on the event loop.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { times } from '../lib/data.mjs'
import { importBuild } from '../lib/stores.mjs'
import { bytesWritten } from './models.mjs'
import { longestStall } from './stalls.mjs'

const SIMULATED_SECONDS = 20 * 60

function addReading(totals, { sensor, celsius }) {
  const { count, sum } = totals.get(sensor)
  return totals.set(sensor, { count: count + 1, sum: sum + celsius })
}

/** Starts a view that has a count and a sum for each of `keys` sensors. */
async function startView(context, keys, saveIntervalMs) {
  const { walrus } = context
  const { scanLog } = await importBuild(context.root, 'rxjs')
  const { firstValueFrom } = await import('rxjs')
  const wal = await walrus.openWal(join(context.directory, 'log'), { encoding: walrus.json() })
  context.after(() => wal.close())

  const initial = () => new Map(times(context.scaled(keys), n => [`sensor-${n}`, { count: 0, sum: n + 0.5 }]))
  const view = scanLog(wal, 'totals', { initial, evolve: addReading, saveIntervalMs })
  view.subscribe()
  await firstValueFrom(view)

  return {
    async append() {
      const index = await wal.append({ sensor: 'sensor-0', celsius: 3.5 })
      assert.equal((await firstValueFrom(view)).get('sensor-0').count, index)
    },
    async waitUntilSaved() {
      while (wal.consumers()[0].checkpointIndex < wal.lastIndex) await sleep(1)
    },
  }
}

const written = keys => async context => {
  const { mock } = await import('node:test')
  mock.timers.enable({ apis: ['setInterval'] }) // The timer() of RxJS uses it.
  const view = await startView(context, keys)
  const store = context.walrus.snapshotStore(join(context.directory, 'unused'))
  const saves = mock.method(Object.getPrototypeOf(store), 'save').mock

  return async () => {
    const before = bytesWritten()
    for (let second = 0; second < SIMULATED_SECONDS; second++) {
      const earlierSaves = saves.callCount()
      await view.append()
      mock.timers.tick(1000)
      // Simulated time stands still during a save.
      if (saves.callCount() > earlierSaves) await view.waitUntilSaved()
    }
    assert.ok(saves.callCount() > 0, 'The view was never saved')
    return (bytesWritten() - before) / 2 ** 20
  }
}

const pause = keys => async context => {
  const view = await startView(context, keys, 1)
  return () => longestStall(() => view.append().then(view.waitUntilSaved))
}

async function skip({ root }) {
  if (process.platform !== 'linux' || !process.threadCpuUsage) return 'it needs Linux and Node.js 24'
  const { scanLog } = await importBuild(root, 'rxjs')
  return scanLog?.length !== 3 && 'it needs scanLog(wal, name, options)'
}

const pausing = keys => ({ unit: 'ms CPU', warmUpMs: 0, skip, contenders: { 'walrus-wal': pause(keys) } })

export const views = [
  {
    name: 'view-written',
    title: 'A view of 100,000 keys and its log, in twenty simulated minutes with one entry a second',
    unit: 'MiB written',
    target: 20,
    singleRound: true,
    skip,
    contenders: { 'walrus-wal': written(100_000) },
  },
  { name: 'view-pause', title: 'Longest stall while a view of 100,000 keys is saved', ...pausing(100_000) },
  { name: 'view-pause-million', title: 'The same with a million keys', ...pausing(1_000_000) },
]
