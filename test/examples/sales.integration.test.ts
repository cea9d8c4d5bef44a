// The probes and answers of 'three-hosts/sales.ts'. cluster.integration.test.ts covers its failover.
import { fork } from 'node:child_process'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json } from '../../src/index.js'
import { eventually, startServer } from '../extensions/jetstream/helpers.js'
import { freePort, killProcess } from '../extensions/jetstream/server.js'
import { CAN_STRIP_TYPES } from '../helpers/platform.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { workingDirectory } from './harness.js'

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
  const upload = (key = 'a', item: unknown = 'tea') =>
    send('/sales', { method: 'POST', headers: { 'idempotency-key': key }, body: JSON.stringify({ item }) })
  const statuses = async () => [await send('/live'), await send('/health'), await upload()].map(({ status }) => status)

  await eventually(() => succeeds(send('/totals')))
  await writer.append({ item: 'milk' })
  expect(await (await send('/totals')).json()).toEqual({ sqlite: [['milk', 1]], rxjs: [['milk', 1]] })
  expect(await statuses()).toEqual([200, 503, 503])

  await writer.close()
  await eventually(() => succeeds(send('/health')))
  const answers = [await upload(), await upload(), await upload('a', 'jam'), await upload('b', 7)]
  expect(answers.map(({ status }) => status)).toEqual([200, 200, 422, 400])
  const post = { method: 'POST', headers: { 'idempotency-key': 'c' }, duplex: 'half' } as const
  expect(await send('/sales', { ...post, body: '{"item":"tea","unlisted":1}' })).toHaveProperty('status', 400)
  expect(await send('/sales', { ...post, body: new Blob(['{"item":"tea"}']).stream() })).toHaveProperty('status', 411)
  expect(Object.fromEntries(Object(await (await send('/totals')).json()).sqlite)).toEqual({ milk: 1, tea: 1 })

  // Without NATS, it cannot know whether another host has taken over.
  await server.kill()
  await eventually(async () => (await send('/health').catch(() => undefined))?.status === 503)
  expect((await send('/live')).status).toBe(200)
})
