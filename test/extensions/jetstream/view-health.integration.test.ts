import { rmSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { expect, it, onTestFinished, vi } from 'vitest'
import { health } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { openWriter, uniqueName } from './helpers.js'
import { oneServer } from './one-server.js'

const nats = oneServer()

it.for([
  ['the hold of a view that waits for its next save as healthy', true],
  ["a consumer that only shares a view's name as stalled", false],
] as const)('reports %s', async ([, isHold]) => {
  const directory = tempDirectory('views')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const wal = await openWriter(nats.nc, uniqueName())
  const consumer = wal.consumer('count', { stallTimeoutMs: 100 })
  const view = scanLog(wal, 'count', {
    initial: (): number => 0,
    evolve: count => count + 1,
    saveIntervalMs: 3_600_000,
    directory,
    moveHold: isHold ? position => consumer.seek({ position }) : undefined,
  })
  const running = view.subscribe()
  onTestFinished(() => running.unsubscribe())
  await firstValueFrom(view)

  let now = systemClock.monotonic()
  const monotonic = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
  onTestFinished(() => monotonic.mockRestore())
  for (let n = 0; n < 3; n++) {
    await wal.append('a')
    await firstValueFrom(view)
    health(wal) // The stall timer starts at the first check.
    now += 60
  }
  expect(health(wal).ok).toBe(isHold)
})
