import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { expect, it } from 'vitest'
import type { WalError } from '../../../src/common/errors.js'
import type { Wal } from '../../../src/common/types/log.js'
import { mayBeOfEpoch, startEpoch } from '../../../src/extensions/jetstream/control.js'
import { existingSubjects } from '../../../src/extensions/jetstream/settings.js'
import { connectThroughProxy, Gate, intercept } from '../../helpers/jetstream/connections.js'
import {
  eventually,
  noPeriodicCheck,
  openWriter,
  patientRequest,
  storedData,
  uniqueName,
} from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'

const nats = oneServer()

it('fences the previous writer only with takeOver: true', async () => {
  const name = uniqueName()
  const first = await openWriter(nats.nc, name)
  await first.append('a')
  await walError(openWriter(nats.nc, name, { takeOver: false }), 'WAL_LOCKED')
  const second = await openWriter(nats.nc, name)
  expect(await walError(first.append('lost'), 'WAL_FAILED')).toMatchObject({ fenced: true })
  expect(await second.append('b')).toBe(2)
  await second.close()
  await openWriter(nats.nc, name, { takeOver: false })
  expect(await storedData(nats.nc, name)).toEqual(['a', 'b'])
})

it('opens with takeOver: false if earlier writers are fenced or disconnected', async () => {
  const name = uniqueName()
  const idle = await openWriter(nats.nc, name, noPeriodicCheck)
  const connection = await nats.server.connect()
  await (await openWriter(connection, name)).append('a')
  await eventually(() => idle.status === 'failed')
  await connection.drain()
  const wal = await openWriter(nats.nc, name, { takeOver: false })
  expect([wal.recoveryReport.clean, await wal.append('b')]).toEqual([false, 2])
})

it('stores none of the pipelined writes that arrive after a takeover', async () => {
  const name = uniqueName()
  const gate = new Gate()
  const delayed = intercept(nats.nc, (subject, send) => (subject.includes('.log@') ? gate.pass().then(send) : send()))
  const old = await openWriter(delayed, name, { frameMaxBytes: 1 })
  gate.isClosed = true
  const errors = Promise.all(range(1, 20).map(n => rejection(old.append(`old ${n}`))))
  await eventually(() => gate.waiting === 8)
  const wal = await openWriter(nats.nc, name)
  gate.open()
  for (const error of await errors) expect(error).toMatchObject({ fenced: true })
  expect(await wal.append('new')).toBe(1)
  expect(await storedData(nats.nc, name)).toEqual(['new'])
})

it.each([
  ['resolves', 1, 1],
  ['reports an unknown outcome if it was purged', 2, 'WAL_OUTCOME_UNKNOWN'],
])('an append stored before a takeover, whose acknowledgment is lost, %s', async (_, firstIndex, expected) => {
  const name = uniqueName()
  const lossy = intercept(nats.nc, async (subject, send) => {
    const response = await send()
    if (!subject.includes('.log@')) return response
    const next = await openWriter(nats.nc, name)
    await next.append('next')
    await next.truncateBefore(firstIndex)
    throw new Error('timeout')
  })
  const old = await openWriter(lossy, name)
  expect(await old.append('payment').catch(error => error.code)).toBe(expected)
  await eventually(() => old.status === 'failed')
})

it.each(['a claim', 'a stray message'])('fences an append whose place was taken by %s that is purged', async kind => {
  const name = uniqueName()
  const gate = new Gate()
  const delayed = intercept(nats.nc, (subject, send) => (subject.includes('.log@') ? gate.pass().then(send) : send()))
  const old = await openWriter(delayed, name)
  await old.append('a')
  gate.isClosed = true
  const error = rejection(old.append('late'))
  await eventually(() => gate.waiting)

  const { streams } = await jetstreamManager(nats.nc)
  const { config, state } = await streams.info(`WAL_${name}`)
  if (kind === 'a stray message') await patientRequest(nats.nc, existingSubjects(name, config).control, 'hello')
  do await openWriter(nats.nc, name)
  while (await streams.getMessage(config.name, { seq: state.last_seq + 1 }))

  gate.open()
  expect(await error).toMatchObject({ code: 'WAL_FAILED', fenced: true })
  expect(await storedData(nats.nc, name)).toEqual(['a'])
})

it('fences an append whose place was purged without a record, as on a full stream', async () => {
  const name = uniqueName()
  const gate = new Gate()
  const delayed = intercept(nats.nc, (subject, send) => (subject.includes('.log@') ? gate.pass().then(send) : send()))
  const old = await openWriter(delayed, name, { timeoutMs: 10_000 })
  await old.append('a')
  gate.isClosed = true
  const error = rejection(old.append('late'))
  await eventually(() => gate.waiting)

  await (await openWriter(nats.nc, name)).close()
  const { streams } = await jetstreamManager(nats.nc)
  const { config } = await streams.info(`WAL_${name}`)
  await streams.purge(config.name, { filter: existingSubjects(name, config).control, keep: 1 })

  gate.open()
  expect(await error).toMatchObject({ code: 'WAL_FAILED', fenced: true })
  expect(await storedData(nats.nc, name)).toEqual(['a'])
})

it('does not assign a stored entry to a successor after its epoch was merged', () => {
  const own = startEpoch(startEpoch([], 1), 2)
  const { id } = own.at(-1)!
  let epochs = startEpoch(own, 3)
  expect([2, 3].map(index => mayBeOfEpoch({ epochs }, index, id))).toEqual([true, false])
  for (const startIndex of range(4, 1100)) epochs = startEpoch(epochs, startIndex)
  expect(mayBeOfEpoch({ epochs }, 2, id)).toBe(true)
})

it('takes over from a busy writer over a slow connection', async () => {
  const name = uniqueName()
  const old = await openWriter(nats.nc, name)
  const appendForever = async () => {
    for (;;) await old.append('entry')
  }
  const errors = Promise.all(range(1, 4).map(() => rejection(appendForever())))
  const wal = await openWriter(
    intercept(nats.nc, (_, send) => sleep(20).then(send)),
    name,
  )
  for (const error of await errors) expect(error).toMatchObject({ fenced: true })
  expect(wal.lastIndex).toBe(old.committedIndex)
})

it('stores exactly the acknowledged entries while writers compete and connections drop', async () => {
  const name = uniqueName()
  const acknowledged: [index: number, data: string][] = []
  let fenced = 0

  async function appendBriefly(wal: Wal<string>, prefix: string): Promise<void> {
    try {
      for (let n = 0; n < 40; n++) acknowledged.push([await wal.append(`${prefix}:${n}`), `${prefix}:${n}`])
    } catch (error) {
      if (!(error as WalError).fenced) throw error
      fenced++
    }
  }

  async function compete(writer: number): Promise<void> {
    const { connection, disconnect } = await connectThroughProxy(nats.server)
    const options = { requestTimeoutMs: 400, takeOver: writer !== 0, frameMaxBytes: 1 }
    for (let round = 0; fenced < 50 || acknowledged.length < 500; round++) {
      await sleep(Math.random() * 100)
      const wal = await openWriter(connection, name, options).catch(
        error => void (error.fenced || expect(error.code).toBe('WAL_LOCKED')),
      )
      if (wal === undefined) continue
      if (round % 3 === 1) setTimeout(disconnect, 10)
      await Promise.all(range(1, 5).map(task => appendBriefly(wal, `${writer}.${round}.${task}`)))
      await wal.close()
    }
  }

  await Promise.all([0, 1, 2].map(compete))
  const stored = (await storedData(nats.nc, name)).map((data, i) => [i + 1, data])
  expect(stored).toEqual(acknowledged.sort(([a], [b]) => a - b))
})

it('detects a writer on the same connection with takeOver: false and noEcho', async () => {
  const name = uniqueName()
  const connection = await nats.server.connect({ noEcho: true })
  const first = await openWriter(connection, name)
  await walError(openWriter(connection, name, { takeOver: false }), 'WAL_LOCKED')
  expect(await first.append('a')).toBe(1)
})

it('reports that a writer only may be alive if a subscriber does not respond', async () => {
  const name = uniqueName()
  const [crashed, observer] = [await nats.server.connect(), await nats.server.connect()]
  await openWriter(crashed, name)
  observer.subscribe(`wal.${name}.>`)
  await Promise.all([crashed.drain(), observer.flush()])
  const { message } = await walError(openWriter(nats.nc, name, { takeOver: false }), 'WAL_LOCKED')
  expect(message).toContain('did not respond')
})

it('takes over from a busy writer on the same connection with noEcho', async () => {
  const name = uniqueName()
  let old: Wal<string> | undefined
  // The old writer wins every race unless it yields.
  const connection = intercept(await nats.server.connect({ noEcho: true }), async (subject, send) => {
    if (subject.includes('.ctl@') && old !== undefined)
      await Promise.race([old.append('a').catch(() => {}), sleep(200)])
    return send()
  })
  old = await openWriter(connection, name)
  expect((await openWriter(connection, name, { timeoutMs: 20_000 })).status).toBe('open')
})
