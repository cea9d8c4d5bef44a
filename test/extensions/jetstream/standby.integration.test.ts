import { jetstreamManager } from '@nats-io/jetstream'
import { type Msg, type NatsConnection, TimeoutError } from '@nats-io/nats-core'
import { expect, it, onTestFinished } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import { type JetStreamWalOptions, openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { existingSubjects } from '../../../src/extensions/jetstream/settings.js'
import { text } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { Gate, intercept } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  openWriter,
  storedData,
  uniqueName,
  withPatientLivenessChecks,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'
import { limitRetries } from './limit-retries.js'

const nats = oneServer()

/** Starts a standby. checked() resolves once it has looked for the writer `count` more times. */
function startStandby(name: string, options: Partial<JetStreamWalOptions> = {}, base: NatsConnection = nats.nc) {
  const controller = new AbortController()
  onTestFinished(() => controller.abort())
  let checks = 0
  const connection = intercept(base, (subject, send) => send().finally(() => subject.includes('.writer') && checks++))
  const { signal } = controller
  const opening = openWriter(connection, name, { takeOver: false, lockTimeoutMs: Infinity, signal, ...options })
  const standby = {
    opening,
    wal: undefined as Wal<string> | undefined,
    abort: () => controller.abort(),
    checked(count: number) {
      const target = checks + count
      return eventually(() => checks >= target || standby.wal)
    },
  }
  opening.then(
    wal => Object.assign(standby, { wal }),
    () => undefined,
  )
  return standby
}

it.each([
  ['warn', {}],
  ['info', { lockTimeoutMs: Infinity }],
])('waits for a live writer, and names each one once at the level %s with %o', async (level, options) => {
  const name = uniqueName()
  const first = await openWriter(nats.nc, name)
  const { logger, lines } = fakeLogger()
  let checks = 0
  const connection = intercept(nats.nc, (subject, send) =>
    send().finally(() => subject.includes('.writer') && checks++),
  )
  const opening = openJetStreamWal(connection, name, { encoding: text(), logger, ...options })
  await eventually(() => checks > 3)
  const line = { level, log: `jetstream/${name}`, writer: expect.stringContaining(`process ${process.pid} on `) }
  expect([lines, await first.append('a')]).toMatchObject([[line], 1])

  const second = await openWriter(nats.nc, name)
  await eventually(() => lines.length > 1)
  expect(lines).toMatchObject([line, line])
  await second.close()
  await (await opening).close()
})

it('fails after timeoutMs if its claim is always dropped, although it would wait for a writer for ever', async () => {
  const connection = intercept(nats.nc, (subject, send) =>
    subject.includes('.ctl') ? Promise.reject(new TimeoutError()) : send(),
  )
  const options = { timeoutMs: 3000, logger: fakeLogger().logger }
  await walError(openJetStreamWal(connection, uniqueName(), options), 'WAL_IO')
})

it('loads the key index before it fences the writer', async () => {
  const name = uniqueName()
  const old = await openWriter(nats.nc, name)
  await old.append('a', { key: 'k' })
  const gate = new Gate()
  gate.isClosed = true
  const opening = openWriter(
    intercept(nats.nc, (subject, send) => (subject.includes('.DIRECT.GET.') ? gate.pass().then(send) : send())),
    name,
  )
  await eventually(() => gate.waiting)
  expect(await old.append('b', { key: 'k', producer: { id: 'p', sequence: 1 } })).toBe(2)
  await old.deleteProducer('p')
  gate.open()
  const wal = await opening
  expect([await wal.version('k'), await wal.producers()]).toEqual([2, []])
})

it('takes over when the writer closes, without downloading indexed entries again', async () => {
  const name = uniqueName()
  const connection = await nats.server.connect()
  const standby = await openWriter(nats.nc, name).then(() => startStandby(name, {}, connection))
  await standby.checked(2)
  const old = await openWriter(nats.nc, name)
  const append = (n: number) => old.append('x'.repeat(1000), { key: `k${n % 10}`, producer: { id: 'p', sequence: n } })
  await Promise.all(range(1, 1000).map(append))
  await old.truncateBefore(100)
  await standby.checked(3)
  expect(standby.wal).toBeUndefined()
  const { inBytes } = connection.stats()
  await old.close()
  const wal = await standby.opening
  expect(connection.stats().inBytes - inBytes).toBeLessThan(15_000)
  expect([await wal.version('k3'), await wal.lastSequence('p'), wal.recoveryReport.clean]).toEqual([100, 1000n, true])
})

it('waits for a disconnected writer for reconnectGraceMs', async () => {
  const name = uniqueName()
  const connection = await nats.server.connect()
  await (await openWriter(connection, name)).append('a')
  await connection.drain()
  const patient = startStandby(name, { reconnectGraceMs: 1e9 })
  await patient.checked(3)
  expect(patient.wal).toBeUndefined()
  const wal = await startStandby(name, { reconnectGraceMs: 300 }).opening
  expect([wal.recoveryReport.clean, await wal.append('b')]).toEqual([false, 2])
})

it("takes over without the grace period when the writer's connection closes", async () => {
  const name = uniqueName()
  const connection = await nats.server.connect()
  await (await openWriter(connection, name)).append('a')
  const standby = startStandby(name, { reconnectGraceMs: 1e9 }, withPatientLivenessChecks(nats.nc))
  await standby.checked(2)
  await connection.close()
  expect(await (await standby.opening).append('b')).toBe(2)
})

it('keeps waiting for a writer that it cannot reach but that still appends', async () => {
  const name = uniqueName()
  const old = await openWriter(nats.nc, name)
  const connection = intercept(nats.nc, async (subject, send) => {
    if (!subject.includes('.writer')) return send()
    await old.append('alive')
    return nats.nc.request('unserved')
  })
  const standby = startStandby(name, { reconnectGraceMs: 1 }, connection)
  await standby.checked(4)
  expect([standby.wal, old.status]).toEqual([undefined, 'open'])
})

it('replaces a silent writer after reconnectGraceMs, but never without a grace period', async () => {
  const name = uniqueName()
  const [crashed, frozen] = [await nats.server.connect(), await nats.server.connect()]
  await openWriter(crashed, name)
  frozen.subscribe(`wal.${name}.>`)
  await Promise.all([crashed.drain(), frozen.flush()])
  const options = { reconnectGraceMs: 1, requestTimeoutMs: 500 }
  await walError(startStandby(name, { ...options, lockTimeoutMs: 0 }).opening, 'WAL_LOCKED')
  const patient = startStandby(name, { ...options, reconnectGraceMs: 1e9 })
  await patient.checked(2)
  expect(patient.wal).toBeUndefined()
  expect(await (await startStandby(name, options).opening).append('a')).toBe(1)
})

it('lets one standby win, and the others wait for it', async () => {
  const name = uniqueName()
  let waiting = await Promise.all(range(1, 3).map(async () => startStandby(name, {}, await nats.server.connect())))
  for (const round of range(1, 3)) {
    const wal = await eventually(() => waiting.find(({ wal }) => wal)?.wal)
    waiting = waiting.filter(standby => standby.wal !== wal)
    await Promise.all(waiting.map(standby => standby.checked(2)))
    expect(waiting.filter(standby => standby.wal)).toEqual([])
    await wal.append(`${round}`)
    await wal.close()
  }
  expect(await storedData(nats.nc, name)).toEqual(['1', '2', '3'])
})

it('outlasts an outage that is longer than timeoutMs', async () => {
  const name = uniqueName()
  const old = await openWriter(nats.nc, name)
  let isDown = false
  const connection = intercept(nats.nc, (_, send) => (isDown ? Promise.reject(new Error('timeout')) : send()))
  const { logger, lines } = fakeLogger()
  const standby = startStandby(name, { logger }, connection)
  await standby.checked(3)
  limitRetries()
  isDown = true
  await eventually(() => lines.some(({ message }) => message === 'standby cannot reach the log, will retry'))
  isDown = false
  await old.close()
  await standby.opening
})

it('stops waiting after lockTimeoutMs or on abort, and leaves the writer alone', async () => {
  const name = uniqueName()
  const old = await openWriter(nats.nc, name)
  await walError(startStandby(name, { lockTimeoutMs: 100 }).opening, 'WAL_LOCKED')
  const standby = startStandby(name)
  await standby.checked(2)
  standby.abort()
  expect(await rejection(standby.opening)).toMatchObject({ name: 'AbortError' })
  await walError(openWriter(nats.nc, name, { lockTimeoutMs: 100 }), 'WAL_INVALID_OPTION')
  expect(await old.append('a')).toBe(1)
})

it('tells a writer from a JetStream stream that records the liveness checks', async () => {
  const name = uniqueName()
  const crashing = await nats.server.connect()
  const old = await openWriter(crashing, name)
  const { streams } = await jetstreamManager(nats.nc)
  const { writer: subject } = existingSubjects(name, (await streams.info(`WAL_${name}`)).config)
  await streams.add({ name: `AUDIT_${name}`, subjects: [subject] })

  // Only the acknowledgment is in time for a request that takes one answer.
  const acknowledgment = { string: () => '{"stream":"AUDIT","seq":1}' } as Msg
  const slowWriter = intercept(nats.nc, async (to, send) => (to === subject ? acknowledgment : send()))
  const patient = startStandby(name, { reconnectGraceMs: 1 }, slowWriter)
  await patient.checked(3)
  expect([patient.wal, old.status]).toEqual([undefined, 'open'])
  patient.abort()

  await crashing.close()
  const wal = await startStandby(name, { reconnectGraceMs: 1, requestTimeoutMs: 500 }).opening
  expect(await wal.append('a')).toBe(1)
})
