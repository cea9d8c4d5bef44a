import { jetstreamManager } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { expect, it, onTestFinished } from 'vitest'
import { openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { readGauges } from '../../../src/extensions/telemetry/metrics/gauges.js'
import { health, json } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { walError } from '../../helpers/waiting.js'
import { catchUp, closeAfterTest, count, dataOf, feed, type Step, storeOn, upTo } from '../state-store/helpers.js'
import { NatsCluster } from './cluster.js'
import { Gate, intercept } from './connections.js'
import { eventually, uniqueName } from './helpers.js'
import { oneServer } from './one-server.js'

const nats = oneServer()

/** Opening the logs fences their previous writer. */
async function takeOver(connection: NatsConnection, name: string, durability: 'quorum' | 'disk') {
  const options = { encoding: json(), durability, requestTimeoutMs: 2000, logger: fakeLogger().logger }
  const open = async (role: string) =>
    closeAfterTest(await openJetStreamWal(connection, `${name}-${role}`, { ...options, takeOver: true }))
  const [input, changelog, output] = [await open('in'), await open('state'), await open('out')]
  return { input, changelog, output, store: await storeOn(changelog, output) }
}

it.each([
  { role: 'state', isStored: false, recovered: 5 },
  { role: 'out', isStored: false, recovered: 5 },
  { role: 'out', isStored: true, recovered: 10 },
])('fences a store whose write to $role hangs (stored: $isStored)', async ({ role, isStored, recovered }) => {
  const name = uniqueName()
  const gate = new Gate()
  let isHanging = false
  const connection = intercept(nats.nc, async (subject, send) => {
    if (!gate.isClosed || !subject.startsWith(`wal.${name}-${role}.log`)) return send()
    const reply = isStored ? await send() : undefined
    isHanging = true
    await gate.pass()
    return reply ?? send()
  })
  const old = await takeOver(connection, name, 'quorum')
  await feed(old.input, 5)
  await catchUp(old.store, old.input)
  await old.input.appendBatch(upTo(5))
  gate.isClosed = true
  const stopped = walError(old.store.process(old.input, 'job', count), 'WAL_FAILED')
  await eventually(() => isHanging)

  const { store, input, output } = await takeOver(nats.nc, name, 'quorum')
  gate.open()
  expect(store.get('n')).toBe(recovered)
  await stopped
  await eventually(() => health(old.store).status === 'failed')
  expect(() => old.store.get('n')).toThrow(expect.objectContaining({ fenced: true }))

  await feed(input, 5)
  await catchUp(store, input)
  expect(await dataOf(output)).toEqual(upTo(15))
})

it('removes old values from the changelog in compact(), but does not report them as erased', async () => {
  const { changelog, store } = await takeOver(nats.nc, uniqueName(), 'quorum')
  await store.update(tx => tx.set('email', 'SECRET'))
  await changelog.consumer('audit').checkpoint(1)
  await store.update(tx => tx.delete('email'))
  expect((await store.compact()).heldBy).toEqual(["consumer 'audit'"])

  await changelog.consumer('audit').checkpoint(changelog.lastIndex)
  expect(await store.compact()).toMatchObject({ heldBy: [], compactedIndex: 0 })
  expect(JSON.stringify(await dataOf(changelog))).not.toContain('SECRET')
})

it('exports no time of compaction, which compact() could never advance', async () => {
  const { store, input, changelog } = await takeOver(nats.nc, uniqueName(), 'quorum')
  await input.deleteKey('k', 0)
  await catchUp(store, input, count, { onDelete: () => undefined })
  expect(readGauges(changelog).map(({ name }) => name)).not.toContain('walrus_compaction_timestamp_seconds')
})

it("opens and commits while the changelog's bucket does not respond", async () => {
  const name = uniqueName()
  const gate = new Gate()
  const connection = intercept(nats.nc, (subject, send) =>
    subject.includes('WALC_') ? gate.pass().then(send) : send(),
  )
  const changelog = closeAfterTest(await openJetStreamWal(connection, name, { encoding: json(), durability: 'quorum' }))
  gate.isClosed = true
  const store = await storeOn(changelog)
  for (let i = 0; i < 60; i++) await store.update(tx => tx.set('key', String(i).padEnd(50_000)))
  expect(changelog.firstIndex).toBe(1)

  gate.open()
  await eventually(() => changelog.firstIndex > 1)
})

it("processes each entry once while the changelog's leader is killed, and then another writer takes over", async () => {
  const cluster = await NatsCluster.start()
  onTestFinished(() => cluster.remove())
  const connection = await cluster.connect()
  const step: Step = (entry, tx) => {
    count(entry, tx)
    tx.set(`padding/${entry.index % 5}`, 'x'.repeat(20_000))
  }
  const options = { chunkMaxBytes: 100 }

  const old = await takeOver(connection, 'job', 'disk')
  const { streams } = await jetstreamManager(connection)
  const leader = await eventually(async () => (await streams.info('WAL_job-state')).cluster?.leader)
  await feed(old.input, 500)
  const stopped = walError(old.store.process(old.input, 'job', step, options), 'WAL_FAILED')
  await old.output.waitForCommit(20)
  await cluster.kill(leader)
  await old.output.waitForCommit(150)

  const { store, input, changelog, output } = await takeOver(await cluster.connect(), 'job', 'disk')
  await stopped
  await catchUp(store, input, step)
  expect([store.get('n'), await dataOf(output)]).toEqual([500, upTo(500)])
  await eventually(() => changelog.firstIndex > 1)
})
