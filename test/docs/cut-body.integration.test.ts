// Python's requests retries a cut stream with only its rest. This runs it against the routes of the ingestion guide.
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { followWal, json } from 'walrus-wal'
import { freePort } from '../helpers/jetstream/server.js'
import { range } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'
import { startNginx } from '../helpers/nginx.js'
import { fromRoot } from '../helpers/project.js'
import { writeProgram } from '../helpers/samples/programs.js'
import { serverCode, startServer } from './request-server.js'

requireTools('python3', 'nginx')

const CHECKED_ROUTE = serverCode('function* exactly')

async function serve(code: string) {
  const [cwd, port] = [writeProgram(code), await freePort()]
  await startServer(cwd, port)

  async function stored(): Promise<number[]> {
    await using log = await followWal(join(cwd, 'sales'), { encoding: json<{ item: string }>() })
    return (await log.replay().toArray()).map(({ data }) => Number(data.item))
  }
  return { port, stored }
}

/** Returns the client's final status. It pauses after its 40th record until `resume` resolves. */
async function upload(port: number, resume: Promise<unknown> = Promise.resolve()): Promise<number> {
  const env = { ...process.env, PYTHONPATH: fromRoot('build/tools/python') }
  const script = fromRoot('test/docs/retrying-client.py')
  const client = promisify(execFile)('python3', [script, `http://127.0.0.1:${port}/sales`], { env })
  onTestFinished(() => void client.child.kill('SIGKILL'))
  void resume.then(() => client.child.stdin!.end())
  return Number((await client).stdout)
}

/** Uploads through a relay that resets the connection after the 40th record. */
async function uploadWithCut(port: number): Promise<number> {
  const relay = createServer(socket => {
    pipeline(socket, connect(port, '127.0.0.1'), socket, () => {})
    let received = ''
    socket.on('data', chunk => {
      received += chunk
      if (received.includes('"40"')) socket.resetAndDestroy().once('close', () => relay.emit('cut'))
    })
  })
  onTestFinished(() => void relay.close())
  await once(relay.listen(0, '127.0.0.1'), 'listening')
  return upload((relay.address() as AddressInfo).port, once(relay, 'cut'))
}

it.each([
  ['directly', async (port: number) => port],
  ['behind nginx', startNginx],
])('the checked route refuses the rest of a cut stream, and then stores the whole: %s', async (_, expose) => {
  const server = await serve(CHECKED_ROUTE)
  const port = await expose(server.port)

  expect(await uploadWithCut(port)).toBe(400)
  expect(await server.stored()).toEqual([])

  expect(await upload(port)).toBe(200)
  expect(await server.stored()).toEqual(range(1, 100))
})

it('the checked route needs the exact Body-Length, whatever the Content-Length is', async () => {
  const { port, stored } = await serve(CHECKED_ROUTE)
  async function post(length?: string): Promise<number> {
    const headers = { 'idempotency-key': 'a', ...(length !== undefined && { 'body-length': length }) }
    return (await fetch(`http://127.0.0.1:${port}`, { method: 'POST', headers, body: '{"item":"1"}' })).status
  }

  for (const length of [undefined, '', 'many', '11', '13']) expect(await post(length)).toBe(400)
  expect(await stored()).toEqual([])
  expect([await post('12'), await post('12')]).toEqual([200, 200])
  expect(await stored()).toEqual([1])
})

it('the check for 411 stops that client, but not behind nginx, as the guide warns', async () => {
  const { port, stored } = await serve(serverCode())
  expect(await upload(port)).toBe(411)

  expect(await uploadWithCut(await startNginx(port))).toBe(200)
  expect((await stored())[0]).toBeGreaterThan(40)
})
