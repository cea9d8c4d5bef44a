import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { expect, it, onTestFinished } from 'vitest'
import { followJetStreamWal, openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { json } from '../../../src/index.js'
import { isSuccess, send } from '../../helpers/atomic-writes.js'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { Gate, intercept } from '../../helpers/jetstream/connections.js'
import { eventually, openWriter, storedData } from '../../helpers/jetstream/logs.js'
import { range } from '../../helpers/log-fixture.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { guideOpening, Program } from '../../helpers/samples/jetstream-programs.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { Load } from './load.js'

const ROUNDS = IS_SOAK ? { leader: 10, all: 3, freeze: 1 } : { leader: 1, all: 0, freeze: 0 }
// Without a cache, consumers read from the servers and notice an entry that was purged too early.
const options = {
  durability: 'disk',
  requestTimeoutMs: 2000,
  readCacheBytes: 1,
  retention: { maxBytes: 50_000 },
} as const

async function startCluster(isolated: boolean) {
  const cluster = await NatsCluster.start({ isolated })
  onTestFinished(() => cluster.remove())
  return { cluster, connection: await cluster.connect() }
}

async function findLeader(connection: NatsConnection, stream = 'WAL_log'): Promise<string> {
  const { streams } = await jetstreamManager(connection, { checkAPI: false })
  return eventually(async () => (await streams.info(stream).catch(() => undefined))?.cluster?.leader)
}

it('loses, duplicates and reorders nothing while servers are killed, with retention and truncation active', {
  timeout: IS_SOAK ? 1_800_000 : 120_000,
}, async () => {
  const { cluster, connection } = await startCluster(false)
  const load = new Load(await openWriter(connection, 'log', options))
  await load.waitForProgress()
  for (const _ of range(1, ROUNDS.leader)) {
    const leader = await findLeader(connection)
    await cluster.kill(leader)
    await sleep(3000)
    cluster.startNode(leader)
    await load.waitForProgress()
  }
  for (const _ of range(1, ROUNDS.all)) {
    for (const node of cluster.names) await cluster.kill(node)
    for (const node of cluster.names) cluster.startNode(node)
    await load.waitForProgress()
  }
  for (const _ of range(1, ROUNDS.freeze)) {
    const leader = await findLeader(connection)
    cluster.signal(leader, 'SIGSTOP')
    await sleep(12_000)
    cluster.signal(leader, 'SIGCONT')
    await load.waitForProgress()
  }
  await load.stop()
  load.check(await storedData(connection, 'log'))
  console.log(load.summary)
})

it('stores each atomicWritable() once if it is retried after the loss of the writer and the leader', {
  timeout: 120_000,
}, async () => {
  const { cluster, connection } = await startCluster(false)
  const settings = { requestTimeoutMs: 2000, readCacheBytes: 1 }
  const recordsOf = (key: string) => range(1, 3).map(n => `${key} ${n}`)
  const responses = new Gate()
  const delayed = intercept(await cluster.connect(), (_, request) => request().finally(() => responses.pass()))
  const old = await openWriter(delayed, 'log', settings)
  const leader = await findLeader(connection)
  expect(await send(old, 'answered', recordsOf('answered'))).toBe('stored 1-3')

  // The cluster stores one request without the writer knowing. Others are on their way when the leader dies.
  responses.isClosed = true
  const keys = ['unanswered', ...range(1, 10).map(n => `racing-${n}`)]
  const attempts = [send(old, keys[0], recordsOf(keys[0]!))]
  await eventually(async () => (await storedData(connection, 'log')).length === 6)
  attempts.push(...keys.slice(1).map(key => send(old, key, recordsOf(key))))
  await cluster.kill(leader)

  const wal = await openWriter(connection, 'log', settings)
  responses.open()
  const retries = await Promise.all(keys.map(key => send(wal, key, recordsOf(key))))
  expect(retries[0]).toBe('duplicate 4-6')
  expect(retries.filter(answer => !isSuccess(answer))).toEqual([])
  for (const [i, answer] of (await Promise.all(attempts)).entries()) {
    if (isSuccess(answer)) expect(retries[i]).toBe(String(answer).replace('stored', 'duplicate'))
    else expect(['WAL_FAILED', 'WAL_OUTCOME_UNKNOWN']).toContain(answer)
  }

  expect(await send(wal, 'answered', recordsOf('answered'))).toBe('duplicate 1-3')
  expect(await send(wal, 'unanswered', recordsOf('other'))).toBe(422)
  expect(await storedData(connection, 'log')).toEqual(['answered', ...keys].flatMap(recordsOf))
})

const APPEND_LOOP = `
for (let n = 0; ; n++) {
  const data = process.pid + ':' + n
  console.log(await wal.append(data, { key: 'k' }), data)
  await new Promise(resolve => setTimeout(resolve, 50))
}`

it.for(IS_SOAK ? ['n1', 'n2'] : ['n1'])(
  "continues with the guide's settings if both hosts are on n1, which loses its peers while %s leads",
  { timeout: 180_000 },
  async leader => {
    assertBuildIsFresh()
    const { cluster } = await startCluster(true)
    const connection = await cluster.connect('n2')
    await (await openJetStreamWal(connection, 'sales', { encoding: json(), durability: 'disk' })).close()
    await cluster.moveLeader(connection, 'WAL_sales', leader)
    const code = guideOpening().replace(/const servers = .*/, "const servers = '127.0.0.1:4222'") + APPEND_LOOP
    const hosts = range(1, 2).map(() => new Program(cluster.rewriteAddresses(code)))
    const acknowledged = () => hosts.flatMap(({ lines }) => lines)
    await eventually(() => acknowledged().length > 20)

    const cutAt = performance.now()
    cluster.networks!.set('n1', 'servers', 'down')
    // One acknowledgment may be on its way, and this process may not have read the latest lines yet.
    await sleep(3000)
    const before = acknowledged().length
    await eventually(() => acknowledged().length > before + 5)
    console.log(`With leader ${leader}, writes continued after ${Math.round(performance.now() - cutAt)} ms`)

    await Promise.all(hosts.map(host => host.kill()))
    const log = await followJetStreamWal(connection, 'sales', { encoding: json() })
    const stored = (await log.replay().toArray()).map(({ index, data }) => `${index} ${data}`)
    await log.close()
    expect(stored).toEqual(expect.arrayContaining(acknowledged()))
  },
)
