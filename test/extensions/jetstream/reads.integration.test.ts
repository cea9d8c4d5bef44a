import { expect, it } from 'vitest'
import { Gate, intercept, withoutDirectGets } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  openFollower,
  openWriter,
  startServer,
  storedData,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { appendEach, collectData, range } from '../../helpers/log-fixture.js'
import { expectSelectiveWakeUps } from '../../helpers/readers/sleeping-tails.js'

const nats = oneServer()

it('reads from the leader after a direct get has timed out, even if that took all of timeoutMs', async () => {
  const name = uniqueName()
  let wal = await openWriter(nats.nc, name)
  const data = range(1, 50).map(String)
  for (const item of data) {
    await wal.append(item)
    // Puts control records between the entries.
    if (item.endsWith('0')) wal = await openWriter(nats.nc, name)
  }
  const { connection, dropped } = withoutDirectGets(nats.nc)
  expect(await storedData(connection, name, { timeoutMs: 6000, requestTimeoutMs: 6000 })).toEqual(data)
  expect(dropped.count).toBe(1)
})

it('does not exceed max_pending if many readers share a connection', async () => {
  const { server, nc } = await startServer({ maxPayload: '1MB' })
  await appendEach(await openWriter(nc, 'log'), ...range(1, 8).map(() => 'x'.repeat(500_000)))
  const connection = await server.connect({ reconnect: false })
  const follower = await openFollower(connection, 'log', { readCacheBytes: 1, requestTimeoutMs: 60_000 })
  const counts = await Promise.all(range(1, 200).map(async () => (await collectData(follower.replay())).length))
  expect(new Set(counts)).toEqual(new Set([8]))
})

it('keeps reading a log while another log on the connection has stalled reads', async () => {
  const [stalled, healthy] = [uniqueName(), uniqueName()]
  for (const name of [stalled, healthy]) await (await openWriter(nats.nc, name)).append('a')
  const gate = new Gate()
  gate.isClosed = true
  const connection = intercept(nats.nc, (subject, send) =>
    subject.endsWith(`.DIRECT.GET.WAL_${stalled}`) ? gate.pass().then(send) : send(),
  )
  const follower = await openFollower(connection, stalled)
  const reads = Promise.all(range(1, 100).map(() => follower.get(1)))
  await eventually(() => gate.waiting)
  expect(await storedData(connection, healthy)).toEqual(['a'])
  expect(gate.waiting).toBe(16)
  gate.open()
  await reads
})

it.each(['the writer', 'a follower'])('does not wake a tail with keyPrefix for other keys in %s', async where => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const reader = where === 'the writer' ? wal : await openFollower(nats.nc, name, { pollIntervalMs: 5 })
  await expectSelectiveWakeUps(wal, reader)
})
