import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { collectData, range } from '../contract/fixture.js'
import { walError } from '../helpers/waiting.js'
import { NatsCluster } from './cluster.js'
import { Load } from './load.js'
import { natsServer } from './server.js'

/** `npm run failover`: as often as it takes to be believed. In CI a sample. */
const FULL = process.env['WALRUS_FAILOVER'] === 'full'
/** Of the test that CI runs too; those below run by hand only. */
const LIMIT_MS = FULL ? 1_800_000 : 60_000
const ROUNDS = FULL ? { leader: 10, all: 3, pause: 1 } : { leader: 1, all: 0, pause: 0 }
const options = { encoding: text(), durability: 'disk', requestTimeoutMs: 2000 } as const

async function leaderOf(connection: NatsConnection, name: string): Promise<string> {
  for (;;) {
    const manager = await jetstreamManager(connection, { checkAPI: false })
    const info = await manager.streams.info(`WAL_${name}`).catch(() => undefined)
    if (info?.cluster?.leader) return info.cluster.leader
    await sleep(200)
  }
}

describe.skipIf(natsServer === undefined)('a log on three servers', () => {
  it(
    'loses, doubles and reorders nothing while servers are killed and paused',
    async () => {
      const cluster = await NatsCluster.start()
      onTestFinished(() => cluster.remove())
      const connection = await cluster.connect()
      const name = 'failover'
      const wal = await openJetStreamWal(connection, name, options)
      const load = new Load(wal)
      const leader = () => leaderOf(connection, name)
      for (let round = 0; round < ROUNDS.leader; round++) {
        await load.recovered()
        const killed = await leader()
        await cluster.kill(killed)
        await sleep(3000)
        await cluster.startOne(killed)
        await load.recovered()
      }
      for (let round = 0; round < ROUNDS.all; round++) {
        for (const server of cluster.names) await cluster.kill(server)
        for (const server of cluster.names) await cluster.startOne(server)
        await load.recovered()
      }
      for (let round = 0; round < ROUNDS.pause; round++) {
        const paused = await leader()
        cluster.signal(paused, 'SIGSTOP')
        await sleep(12_000)
        cluster.signal(paused, 'SIGCONT')
        await load.recovered()
      }
      await load.end()
      await wal.close()
      const again = await openJetStreamWal(connection, name, options)
      await load.check(again)
      console.log(
        `${load.acknowledged} acknowledged, none lost; longest without one: ${Math.round(load.longestGapMs)} ms`,
      )
      await again.close()
      await connection.close()
    },
    LIMIT_MS,
  )

  // In network namespaces: root and iproute2, and more time than CI has.
  describe.runIf(FULL)('that are parted', () => {
    it('loses, doubles and reorders nothing, whichever server is cut off from the others', async () => {
      const cluster = await NatsCluster.start({ apart: true })
      onTestFinished(() => cluster.remove())
      const connection = await cluster.connect()
      onTestFinished(() => connection.close())
      const wal = await openJetStreamWal(connection, 'parted', options)
      const load = new Load(wal)
      for (const server of [await leaderOf(connection, 'parted'), ...cluster.names]) {
        await load.recovered()
        cluster.networks!.set(server, 'servers', 'down')
        await sleep(12_000)
        cluster.networks!.set(server, 'servers', 'up')
        await load.recovered()
      }
      await load.end()
      await load.check(wal)
      console.log(`parted: ${load.acknowledged} acknowledged; longest without one: ${Math.round(load.longestGapMs)} ms`)
      await wal.close()
    }, 600_000)

    it('lets the majority take the log over, and fences the writer on the other side', async () => {
      const cluster = await NatsCluster.start({ apart: true })
      onTestFinished(() => cluster.remove())
      const all = await cluster.connect()
      await openJetStreamWal(all, 'taken', options).then(wal => wal.close())
      const alone = await leaderOf(all, 'taken')
      const here = await cluster.connect(alone)
      const there = await cluster.connect(cluster.names.find(name => name !== alone))
      onTestFinished(() => Promise.all([all, here, there].map(one => one.close())).then(() => undefined))
      const old = await openJetStreamWal(here, 'taken', options)
      onTestFinished(() => old.close())
      const acked = range(1, 10).map(n => `old ${n}`)
      for (const data of acked) await old.append(data)
      cluster.networks!.set(alone, 'servers', 'down')
      const dark = walError(old.append('in the dark'), 'WAL_FAILED')
      const wal = await openJetStreamWal(there, 'taken', options)
      onTestFinished(() => wal.close())
      expect(await wal.append('new')).toBe(11)
      cluster.networks!.set(alone, 'servers', 'up')
      expect(await dark).toMatchObject({ fenced: true })
      expect(await wal.append('newer')).toBe(12)
      expect(await collectData(wal.replay())).toEqual([...acked, 'new', 'newer'])
    }, 120_000)
  })
})
