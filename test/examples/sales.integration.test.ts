// The probes, answers and failover of 'three-hosts/sales.ts'.
import { fork } from 'node:child_process'
import { jetstreamManager } from '@nats-io/jetstream'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json } from '../../src/index.js'
import { eventually, startNodes, startServer } from '../helpers/jetstream/logs.js'
import { freePort, killProcess } from '../helpers/jetstream/server.js'
import { CAN_STRIP_TYPES } from '../helpers/platform.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { createLog } from '../helpers/samples/jetstream-programs.js'
import { workingDirectory } from '../helpers/samples/run-examples.js'

const succeeds = async (response: Promise<Response>) => (await response.catch(() => undefined))?.ok

beforeAll(assertBuildIsFresh)

async function startHost(servers: string[]) {
  const port = await freePort()
  const child = fork(fromRoot('examples/three-hosts/sales.ts'), [String(port), ...servers], {
    cwd: workingDirectory(),
    execArgv: ['--no-warnings'],
  })
  onTestFinished(() => killProcess(child))
  const send = (path: string, init?: RequestInit) => fetch(`http://127.0.0.1:${port}${path}`, init)
  const upload = (key = 'a', item: unknown = 'tea') =>
    send('/sales', { method: 'POST', headers: { 'idempotency-key': key }, body: JSON.stringify({ item }) })
  return { child, send, upload }
}

it.runIf(CAN_STRIP_TYPES)('answers /live and /totals as a standby, and takes uploads only as the writer', async () => {
  const { server, nc: connection } = await startServer()
  await using writer = await openJetStreamWal(connection, 'sales', { encoding: json() })
  const { send, upload } = await startHost([`127.0.0.1:${server.port}`])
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

it.runIf(CAN_STRIP_TYPES)('counts each upload once after kills of the writer and the NATS leader', async () => {
  const nodes = await startNodes(3)
  await createLog(`127.0.0.1:${nodes[0]!.server.port}`)
  const hosts = await Promise.all(nodes.map(() => startHost(nodes.map(({ server }) => `127.0.0.1:${server.port}`))))
  async function uploadToWriter(key: string) {
    for (const host of hosts)
      if ((await succeeds(host.send('/health'))) && (await succeeds(host.upload(key)))) return host
    return undefined
  }

  const writer = await eventually(() => uploadToWriter('a'))
  const { cluster } = await (await jetstreamManager(nodes[0]!.nc)).streams.info('WAL_sales')
  await killProcess(writer.child)
  await nodes.find(({ server }) => cluster!.leader === `server-${server.port}`)!.server.kill()
  for (const key of ['a', 'b']) await eventually(() => uploadToWriter(key))

  for (const { send } of hosts.filter(host => host !== writer)) {
    const totals = async () => (await send('/totals')).json()
    await expect.poll(totals).toEqual({ sqlite: [['tea', 2]], rxjs: [['tea', 2]] })
  }
})
