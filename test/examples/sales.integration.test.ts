// The probes and upload ids of 'three-hosts/sales.ts'. cluster.integration.test.ts covers its failover.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json } from '../../src/index.js'
import { eventually, startServer } from '../extensions/jetstream/helpers.js'
import { freePort, killProcess } from '../extensions/jetstream/server.js'
import { CAN_STRIP_TYPES } from '../helpers/platform.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { range } from '../system/contract/fixture.js'
import { workingDirectory } from './harness.js'

const MINUTE = 60_000
const MOVABLE_CLOCK = `data:text/javascript,const { now } = Date;
  process.on('message', ms => { Date.now = () => now() + ms; process.send('moved') })`

const succeeds = async (response: Promise<Response>) => (await response.catch(() => undefined))?.ok

beforeAll(assertBuildIsFresh)

it.runIf(CAN_STRIP_TYPES)('answers /live and /totals as a standby, and takes uploads only as the writer', async () => {
  const { server, nc: connection } = await startServer()
  await using writer = await openJetStreamWal(connection, 'sales', { encoding: json() })
  const port = await freePort()
  const child = fork(fromRoot('examples/three-hosts/sales.ts'), [String(port), `127.0.0.1:${server.port}`], {
    cwd: workingDirectory(),
    execArgv: ['--no-warnings'],
  })
  onTestFinished(() => killProcess(child))
  const send = (path: string, init?: RequestInit) => fetch(`http://127.0.0.1:${port}${path}`, init)
  const upload = () => send('/uploads/a', { method: 'PUT', body: '{"item":"tea"}\n' })
  const statuses = async () => [await send('/live'), await send('/health'), await upload()].map(({ status }) => status)

  await eventually(() => succeeds(send('/totals')))
  await writer.append({ item: 'milk' })
  expect(await (await send('/totals')).json()).toEqual({ sqlite: [['milk', 1]], rxjs: [['milk', 1]] })
  expect(await statuses()).toEqual([200, 503, 503])

  await writer.close()
  await eventually(() => succeeds(send('/health')))
  expect((await upload()).status).toBe(200)

  // Without NATS, it cannot know whether another host has taken over.
  await server.kill()
  await eventually(async () => (await send('/health').catch(() => undefined))?.status === 503)
  expect((await send('/live')).status).toBe(200)
})

it.runIf(CAN_STRIP_TYPES)('forgets an upload id only after the retry period, and keeps fixed ids', async () => {
  const { server, nc: connection } = await startServer()
  const imported = await openJetStreamWal(connection, 'sales', { encoding: json() })
  await imported.append({ item: 'milk' }, { producer: { id: 'import@1', sequence: 1 } })
  await imported.close()

  const port = await freePort()
  const child = fork(fromRoot('examples/three-hosts/sales.ts'), [String(port), `127.0.0.1:${server.port}`], {
    cwd: workingDirectory(),
    execArgv: ['--no-warnings', '--import', MOVABLE_CLOCK],
  })
  onTestFinished(() => killProcess(child))
  const send = (path: string, init?: RequestInit) => fetch(`http://127.0.0.1:${port}${path}`, init)
  // On a machine that stalls, the server can close an idle connection just as a request reuses it.
  const headers = { connection: 'close' }
  const upload = async (id: string, body = '{"item":"tea"}\n') =>
    (await send(`/uploads/${id}`, { method: 'PUT', headers, body })).status
  async function moveClock(minutes: number): Promise<void> {
    child.send(minutes * MINUTE)
    await once(child, 'message')
  }
  await eventually(() => succeeds(send('/health')))
  await eventually(() => succeeds(send('/totals')))

  for (const item of [{}, 'x'.repeat(201)]) expect(await upload('bad', `${JSON.stringify({ item })}\n`)).toBe(400)
  for (const round of range(1, 31))
    expect(new Set(await Promise.all(range(1, 33).map(n => upload(`${round}-${n}`))))).toEqual(new Set([200]))

  await moveClock(90)
  expect([await upload('1-1'), await upload('new')]).toEqual([200, 429])
  await moveClock(150)
  expect(await upload('new')).toBe(200)
  expect(Object(await (await send('/totals')).json()).rxjs).toEqual([
    ['milk', 1],
    ['tea', 1024],
  ])

  await killProcess(child)
  const wal = await openJetStreamWal(connection, 'sales', { encoding: json(), takeOver: true })
  expect((await wal.producers()).map(({ id }) => id)).toEqual(['import@1', expect.stringMatching(/^upload\/new@/)])
  await wal.close()
})
