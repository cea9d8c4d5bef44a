import { setTimeout as sleep } from 'node:timers/promises'
import type { NatsConnection } from '@nats-io/nats-core'
import { expect, it } from 'vitest'
import type { WalError } from '../../../src/common/errors.js'
import { eventually, openFollower, openWriter } from '../../helpers/jetstream/logs.js'
import { range } from '../../helpers/log-fixture.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { startBridgedCluster } from './bridged-cluster.js'

/** The peers elect a leader after 4 to 9 s, and the old one steps down after 10 to 20 s. */
const PARTITION_MS = 13_000
const options = { requestTimeoutMs: 1000, readCacheBytes: 1 }

/** Restarts a writer with retention again and again, while a consumer on a follower records every entry. */
async function startWorkload(nc: NatsConnection, name: string) {
  const open = () => openWriter(nc, name, { ...options, retention: { maxBytes: 2000 } })
  await (await open()).close()
  const consumer = (await openFollower(nc, name, options)).consumer('audit')
  await consumer.checkpoint(0)
  const delivered: string[] = []
  const run = consumer.run(entries => void delivered.push(...entries.map(({ data }) => data)))
  const acknowledged: [index: number, data: string][] = []
  const rejected: string[] = []
  let isStopped = false

  async function write(): Promise<void> {
    for (let n = 0; !isStopped; ) {
      const wal = await open()
      for (const _ of range(1, 5)) {
        const data = `${++n}`
        try {
          const conditions = { key: 'k', expectedVersion: await wal.version('k'), producer: { id: 'p', sequence: n } }
          acknowledged.push([await wal.append(data, conditions), data])
        } catch (error) {
          // No other writer exists. The log pauses while the consumer holds it above maxBytes.
          const { code, heldBy } = error as WalError
          if (code !== 'WAL_OUTCOME_UNKNOWN' && heldBy === undefined) rejected.push(`${data}: ${error}`)
          break
        }
        await sleep(50)
      }
    }
  }

  const writing = write()
  const tasks = Promise.all([run, writing])
  return {
    async waitForProgress() {
      const count = delivered.length
      await Promise.race([tasks, eventually(() => delivered.length > count + 5)])
    },
    async check() {
      isStopped = true
      await writing
      const wal = await open()
      while (wal.status === 'paused') await wal.drained()
      await wal.append('x'.repeat(3000))
      await Promise.race([tasks, consumer.waitForProcessed(wal.lastIndex)])
      await consumer.close()
      expect(rejected).toEqual([])
      expect(acknowledged.filter(([index, data]) => delivered[index - 1] !== data)).toEqual([])
      expect([delivered.length, new Set(delivered).size]).toEqual([wal.lastIndex, wal.lastIndex])
      expect(await wal.lastSequence('p')).toBe(BigInt(delivered.at(-2)!))
      expect(await wal.verify()).toMatchObject({ ok: true })
      await eventually(() => wal.firstIndex > 1)
    },
  }
}

it('loses nothing, fences no sole writer and stops no consumer while two leaders answer', {
  timeout: IS_SOAK ? 1_800_000 : 240_000,
}, async () => {
  const cluster = await startBridgedCluster()
  const names = range(1, 4).map(n => `log-${n}`)
  const workloads = await Promise.all(names.map(name => startWorkload(cluster.nc, name)))
  for (const _ of range(1, IS_SOAK ? 10 : 1)) {
    await cluster.isolateLeaderOf(names.flatMap(name => [`WAL_${name}`, `KV_WALC_${name}`]))
    await sleep(PARTITION_MS)
    cluster.heal()
    await Promise.all(workloads.map(workload => workload.waitForProgress()))
  }
  await Promise.all(workloads.map(workload => workload.check()))
})
