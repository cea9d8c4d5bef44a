import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { NatsConnection } from '@nats-io/nats-core'
import { expect, it, onTestFinished, vi } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { health, openWal, text } from '../../src/index.js'
import { deferred } from '../../src/util/waiters.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { program } from '../helpers/cli/shell.js'
import { connectThroughProxy, intercept, REFUSED } from '../helpers/jetstream/connections.js'
import { eventually, noPeriodicCheck, openFollower, openWriter, uniqueName } from '../helpers/jetstream/logs.js'
import { oneServer } from '../helpers/jetstream/one-server.js'
import { killProcess } from '../helpers/jetstream/server.js'
import { assertBuildIsFresh } from '../helpers/project.js'

const nats = oneServer()
useWorkingDirectory()

function newLog() {
  const name = uniqueName()
  return { name, url: `nats://127.0.0.1:${nats.server.port}/${name}` }
}

async function info(log: string) {
  const { status, out } = await walrus(`info ${log} --json`)
  const { health, writer, consumers } = JSON.parse(out)
  const kinds: string[] = health.problems.map(({ kind }: { kind: string }) => kind)
  return { status, kinds, ...health, writer: writer.state, consumers }
}

async function stall(wal: Wal<string>): Promise<void> {
  await wal.append('a')
  const refuse = () => Promise.reject(new Error('mailbox full'))
  void wal
    .consumer('mail', { stallTimeoutMs: 1 })
    .run(refuse, { onError: 'retry' })
    .catch(() => undefined)
  await eventually(() => health(wal).reasons.join().includes('mailbox full'))
}

/** Resolves with the first request for the writer's health. */
async function watchRequests(connection: NatsConnection, name: string) {
  const asked = deferred<string>()
  const subscription = connection.subscribe(`wal.${name}.*`, {
    callback: (_, message) => void (message.subject.includes('.health') && asked.resolve(message.subject)),
  })
  onTestFinished(() => subscription.unsubscribe())
  await connection.flush()
  return { asked: asked.promise }
}

it('says ok for a healthy writer, and that a closed log has none', async () => {
  const { name, url } = newLog()
  const wal = await openWriter(nats.nc, name)
  expect(await walrus(`info ${url}`)).toMatchObject({ status: 0, out: expect.stringMatching(/^health +ok\n/) })
  await wal.close()
  expect(await walrus(`info ${url}`)).toMatchObject({ status: 0, out: expect.stringContaining('no writer is running') })
})

it('gives the same verdict on a stalled consumer as for a directory', async () => {
  const { name, url } = newLog()
  await using local = await openWal('log', { encoding: text() })
  await stall(local)
  await stall(await openWriter(nats.nc, name))
  await eventually(async () => (await info('log')).consumers[0]?.state === 'retrying' && !(await info('log')).ok)

  const { next } = (await info('log')).problems[0]
  for (const log of ['log', url])
    expect(await info(log)).toMatchObject({
      status: 3,
      problems: [{ kind: 'consumer', name: 'mail', index: 1, message: expect.stringContaining('mailbox full'), next }],
      consumers: [{ name: 'mail', state: 'retrying' }],
    })
})

it('does not call a consumer idle that runs on another host', async () => {
  const { name, url } = newLog()
  const wal = await openWriter(nats.nc, name)
  await wal.append('a')
  await (await openFollower(nats.nc, name)).consumer('mail').checkpoint(0)
  await eventually(() => wal.consumers().length === 1)
  expect((await info(url)).consumers).toMatchObject([{ state: 'unknown', lagEntries: 1 }])
})

it('advises a higher limit in NATS for a full log', async () => {
  const { name, url } = newLog()
  const wal = await openWriter(nats.nc, name, { maxBytes: 200_000 })
  for (let count = 0; count < 30; count++) wal.append('x'.repeat(10_000)).catch(() => undefined)
  await eventually(() => wal.status === 'paused')
  expect(await info(url)).toMatchObject({
    status: 3,
    writer: 'paused',
    problems: [{ kind: 'disk-full', next: expect.stringContaining('#storage-limits') }],
  })
})

it('gives the cause of a writer that has failed', async () => {
  const { name, url } = newLog()
  let isRefused = false
  const connection = intercept(nats.nc, async (subject, send) =>
    isRefused && subject.startsWith(`wal.${name}.log`) ? REFUSED : send(),
  )
  const wal = await openWriter(connection, name)
  isRefused = true
  await expect(wal.append('a')).rejects.toThrow()
  expect(await info(url)).toMatchObject({
    status: 3,
    problems: [{ kind: 'failed', message: expect.stringContaining('bad request') }],
  })
})

it('takes no answer from a replaced writer, and calls the missing one silent', async () => {
  const { name, url } = newLog()
  await openWriter(nats.nc, name, noPeriodicCheck)
  const connection = await nats.server.connect()
  await openWriter(connection, name)
  await connection.close()
  const verdict = await info(url)
  expect(verdict).toMatchObject({ status: 3, ok: false, kinds: ['silent'], writer: 'unknown' })
  expect(verdict.reportedAt).toBeUndefined()
})

it('waits for a writer that is reconnecting', async () => {
  const { name, url } = newLog()
  const { connection, disconnect, link } = await connectThroughProxy(nats.server)
  await openWriter(connection, name)
  const { asked } = await watchRequests(nats.nc, name)
  link.isDown = true
  disconnect()
  const verdict = info(url)
  await asked
  link.isDown = false
  expect(await verdict).toMatchObject({ status: 0, ok: true, writer: 'open' })
})

it('asks the successor if the writer is replaced meanwhile', async () => {
  const { name, url } = newLog()
  const connection = await nats.server.connect()
  await openWriter(connection, name)
  await connection.close()
  const { asked } = await watchRequests(nats.nc, name)
  const verdict = info(url)
  await asked
  await openWriter(nats.nc, name)
  expect(await verdict).toMatchObject({ status: 0, writer: 'open' })
})

it("does not depend on the clock of the writer's host", async () => {
  const { name, url } = newLog()
  const connection = new Proxy(nats.nc, {
    get: (target, key) => (key === 'subscribe' ? subscribeAnHourAgo : Reflect.get(target, key)),
  })
  const subscribeAnHourAgo: NatsConnection['subscribe'] = (subject, options) =>
    nats.nc.subscribe(subject, {
      callback(error, message) {
        const now = vi.spyOn(Date, 'now').mockReturnValue(Date.now() - 3_600_000)
        options!.callback!(error, message)
        now.mockRestore()
      },
    })
  await openWriter(connection, name)
  expect(await info(url)).toMatchObject({ status: 0, ok: true })
})

it('sends no answer to a subject of the log', async () => {
  const { name, url } = newLog()
  const responses = vi.fn()
  await openWriter(nats.nc, name)
  const request = deferred<{ subject: string; data: Uint8Array }>()
  const subscription = nats.nc.subscribe(`wal.${name}.*`, {
    callback: (_, message) => (message.subject.includes('.health') ? request.resolve(message) : responses()),
  })
  await info(url)
  const { subject, data } = await request.promise
  responses.mockClear()
  nats.nc.publish(subject, data, { reply: subject.replace('.health', '.tip') })
  await nats.nc.request(subject, data, { timeout: 60_000 })
  subscription.unsubscribe()
  expect(responses).not.toHaveBeenCalled()
})

it('shows the verdict in the inspector', async () => {
  assertBuildIsFresh()
  const { name, url } = newLog()
  const connection = await nats.server.connect()
  const wal = await openWriter(connection, name)
  const child = spawn(process.execPath, [program, 'inspect', url], { stdio: ['ignore', 'pipe', 'ignore'] })
  onTestFinished(() => killProcess(child))
  const page = new URL(String((await once(child.stdout, 'data'))[0]))
  async function state() {
    const headers = { authorization: `Bearer ${page.searchParams.get('token')}` }
    const response = await fetch(new URL('api/state', page), { headers })
    return (await response.json()) as { ok: boolean; reasons: string[] }
  }

  expect(await state()).toMatchObject({ ok: true, writer: { state: 'open' } })
  await stall(wal)
  await eventually(async () => !(await state()).ok)
  expect(await state()).toMatchObject({
    reasons: [expect.stringContaining('mailbox full')],
    consumers: [{ state: 'retrying' }],
  })
  await connection.close()
  await eventually(async () => (await state()).reasons.join().includes('has not answered'))
})
