import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { JetStreamRetention, type RetentionConfig } from '../../src/jetstream/retention.js'
import { systemClock } from '../../src/util/clock.js'
import { collectData, fill, range } from '../contract/fixture.js'
import { until } from '../helpers/waiting.js'
import { oneServer } from './one-server.js'
import { NO_SERVER, natsServer } from './server.js'

it('retention by age removes nothing that is committed while the servers are asked', async () => {
  const cuts: number[] = []
  const log = {
    ...{ name: 'log', firstIndex: 1, committedIndex: 10 },
    truncateBefore: async (index: number) => {
      cuts.push(index)
      log.firstIndex = index
      retention.stop()
    },
  }
  const api = {
    info: async () => ({ state: { bytes: 1000 } }),
    // There is no message that young, says the server; then some are written.
    directBatch: async () => {
      log.committedIndex += 5
      return []
    },
  }
  const limits = { maxBytes: Infinity, maxAgeMs: 1000, holdForConsumers: false, maxHeldBytes: Infinity }
  const parts = { log, api, clock: systemClock, limits, logger: console, publishEvent: () => {} }
  const retention = new JetStreamRetention(parts as unknown as RetentionConfig)
  onTestFinished(() => retention.stop())
  await until(() => cuts.length > 0)
  expect(cuts).toEqual([11])
})

describe.skipIf(natsServer === undefined)(`retention: maxAgeMs (${natsServer ? 'nats-server' : NO_SERVER})`, () => {
  const at = oneServer()

  it('removes what the servers have had for longer, once consumers have read it', async () => {
    const open = (retention?: { maxAgeMs: number }) =>
      openJetStreamWal(at.nc, 'aged', { encoding: text(), ...(retention && { retention }) })
    const before = await open()
    await fill(before, 10)
    await before.consumer('slow').checkpoint(4)
    await before.close()
    await sleep(1500)
    const wal = await open({ maxAgeMs: 1400 })
    onTestFinished(() => wal.close())
    await wal.append('young')
    await until(() => wal.firstIndex === 5)
    expect(await collectData(wal.replay())).toEqual([...range(5, 10).map(n => `entry ${n}`), 'young'])
    await wal.consumer('slow').checkpoint(11)
    await wal.close()
    const again = await open({ maxAgeMs: 2_000_000 })
    expect(again.firstIndex).toBe(5)
    await again.close()
  })
})
