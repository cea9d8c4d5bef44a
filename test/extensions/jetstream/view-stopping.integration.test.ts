import type { NatsConnection } from '@nats-io/nats-core'
import { firstValueFrom } from 'rxjs'
import { expect, it, onTestFinished, vi } from 'vitest'
import type { JetStreamWalOptions } from '../../../src/extensions/jetstream/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { intercept } from '../../helpers/jetstream/connections.js'
import { noPeriodicCheck, openFollower, openWriter, startServer, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { closeWithExtendedLimits } from '../../helpers/last-save.js'
import { until } from '../../helpers/waiting.js'

const nats = oneServer()
const UNSAVED = expect.objectContaining({ message: expect.stringContaining('view stopped without saving') })

/** Each entry adds `step`, so a later release with another step shows which entries it has applied again. */
const summing = (step: number) => ({ initial: (): number => 0, evolve: (sum: number) => sum + step })

async function start(
  connection: NatsConnection,
  name: string,
  step: number,
  options: Partial<JetStreamWalOptions> = {},
) {
  const { logger, lines } = fakeLogger()
  const wal = await openWriter(connection, name, { logger, ...options })
  const view = scanLog(wal, 'sum', summing(step))
  const running = view.subscribe()
  return { wal, view, running, lines, sum: await firstValueFrom(view) }
}

it.for([false, true])('saves a view at close(), after an unsubscribe: %s', async leaves => {
  const name = uniqueName()
  const { wal, view, running, lines } = await start(nats.nc, name, 1)
  await wal.appendBatch(['a', 'b']).then(() => firstValueFrom(view))
  if (leaves) running.unsubscribe()
  await closeWithExtendedLimits(wal)
  expect(lines).not.toContainEqual(UNSAVED)

  const follower = await openFollower(nats.nc, name)
  expect(follower.consumers()).toMatchObject([{ checkpointIndex: 2 }])
  expect(await firstValueFrom(scanLog(follower, 'sum', summing(1000)))).toBe(2)
})

it('answers the callers whose appends close() commits, and saves those too', async () => {
  const { nc } = await startServer({ jetstream: 'sync_interval: always' })
  const name = uniqueName()
  const bounded = { durability: 'disk', retention: { maxBytes: 256 * 1024, holdForConsumers: ['sum'] } } as const
  const { wal, view } = await start(nc, name, 1, bounded)
  const ask = async () => (await wal.append('x'.repeat(1000))) <= (await firstValueFrom(view))
  const answers = Promise.all(Array.from({ length: 600 }, ask))
  await closeWithExtendedLimits(wal)
  expect(await answers).not.toContain(false)
  expect((await start(nc, name, 1000, bounded)).sum).toBe(600)
})

it('closes long before timeoutMs if NATS does not answer for the snapshots, and warns', async () => {
  const name = uniqueName()
  let isDown = false
  const connection = intercept(nats.nc, (subject, send) =>
    isDown && subject.includes('WALS_') ? new Promise(() => {}) : send(),
  )
  const { wal, view, lines } = await start(connection, name, 1, { ...noPeriodicCheck, timeoutMs: 3_600_000 })
  await wal.append('a').then(() => firstValueFrom(view))
  isDown = true
  await wal.close()
  expect(lines.filter(({ level }) => level === 'warn')).toEqual([UNSAVED])
  expect((await start(nats.nc, name, 1000)).sum).toBe(1000)
})

it('saves a fast source after 50,000 entries', async () => {
  // Otherwise the default interval of 10 s would save too.
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const { wal } = await start(nats.nc, uniqueName(), 1)
  for (let n = 0; n < 5; n++) await wal.appendBatch(Array(10_000).fill('a'))
  await until(() => wal.consumers()[0]!.checkpointIndex === 50_000)
})
