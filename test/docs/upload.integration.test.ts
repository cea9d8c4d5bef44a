// Sends a file to the ingestion guide's server with the guide's script. It has 100 MB in a soak run, and otherwise 4 MB.
import { spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { buffer, text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { followWal, json, openWal, type WalFollower } from 'walrus-wal'
import { eventually } from '../helpers/jetstream/logs.js'
import { freePort } from '../helpers/jetstream/server.js'
import { requireTools } from '../helpers/machine.js'
import { startProgram } from '../helpers/program.js'
import { fromRoot } from '../helpers/project.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'
import { workingDirectory } from '../helpers/samples/run-examples.js'
import { spawnSync } from '../helpers/sync-process.js'
import { IS_SOAK } from '../helpers/tier.js'
import { PAGE, serverCode, startServer } from './request-server.js'

const SCRIPT = readFileSync(fromRoot('examples/exactly-once-ingestion/upload.sh'), 'utf8')
const PARTS = IS_SOAK ? 250 : 10
const LINES = PARTS * 2000
const encoding = json<{ item: string }>()

/** A line has 200 bytes. */
const itemOf = (n: number) => String(n).padEnd(188, '.')
const fileOf = (lines: number) => Array.from({ length: lines }, (_, n) => `{"item":"${itemOf(n)}"}\n`).join('')

beforeAll(() => requireTools('curl'))

function startClient(cwd: string, port: number, account = 'acme') {
  const args = ['-c', SCRIPT, 'upload.sh', 'sales.ndjson', 'monday', `http://${account}@127.0.0.1:${port}/sales`]
  const child = spawn('sh', args, { cwd, detached: true, env: { PATH: process.env['PATH'] } })
  function kill(): void {
    if (child.exitCode === null && child.signalCode === null) process.kill(-child.pid!, 'SIGKILL')
  }
  onTestFinished(kill)
  const ended = Promise.all([once(child, 'close'), text(child.stderr)]).then(([[code], errors]) => ({ code, errors }))
  return { kill, ended }
}

/** Runs a server under a supervisor, which restarts it until `stop()`. */
async function startHost(code: string) {
  const [cwd, port] = [writeProgram(code), await freePort()]
  let isStopped = false
  let program = start()
  function start() {
    const started = startProgram(cwd, 'main.mjs', String(port))
    // Hooks run in reverse order, so this one precedes the program's kill.
    onTestFinished(() => void (isStopped = true))
    void started.ended.then(() => {
      if (!isStopped) program = start()
    })
    return started
  }
  function stop() {
    isStopped = true
    program.child.kill('SIGTERM')
    return program.ended
  }
  return { cwd, port, stop, kill: () => program.kill() }
}

type Host = Awaited<ReturnType<typeof startHost>>

/**
 * Uploads through a proxy that kills the server and the client. Each kill occurs twice: once during
 * a request, and once after a part is stored, whose answer is then lost.
 */
async function uploadThrough(host: Host): Promise<void> {
  const faults = [host.kill, () => client.kill()]
  const plan = faults.flatMap(fault => [{ during: fault }, { after: fault }])
  const partsPerFault = Math.floor(PARTS / (plan.length + 1))
  const keys: string[] = []

  async function forward(key: string, body: Buffer): Promise<number> {
    const init = { method: 'POST', headers: { 'idempotency-key': key }, body }
    const answer = await fetch(`http://127.0.0.1:${host.port}/sales`, init).catch(() => undefined)
    return answer?.status ?? 503
  }

  const port = await freePort()
  const proxy = createServer(async (request, response) => {
    const key = String(request.headers['idempotency-key'])
    const body = await buffer(request)
    const isNew = key !== keys.at(-1)
    if (isNew) keys.push(key)
    const step = isNew && keys.length > 1 && keys.length % partsPerFault === 0 ? plan.shift() : undefined

    if (step?.after) {
      await eventually(async () => (await forward(key, body)) === 200)
      await step.after()
      response.destroy()
    } else {
      const failing = step && sleep(randomInt(30)).then(() => step.during())
      const [status] = await Promise.all([forward(key, body), failing])
      response.writeHead(status).end()
    }
  }).listen(port, '127.0.0.1')
  onTestFinished(() => proxy.close().closeAllConnections())

  const cwd = workingDirectory()
  writeFileSync(join(cwd, 'sales.ndjson'), fileOf(LINES))
  let client = startClient(cwd, port)
  while ((await client.ended).code === null) client = startClient(cwd, port)
  const { code, errors } = await client.ended
  expect(code, errors).toBe(0)
  expect(plan).toEqual([])
  expect(keys, 'the client must not go back to a confirmed part').toHaveLength(PARTS)
}

async function expectLines(log: WalFollower<{ item: string }>, lines: number): Promise<void> {
  let count = 0
  for await (const { data } of log.replay()) expect(data.item).toBe(itemOf(count++))
  expect(count).toBe(lines)
}

it('stores each line once through kills of the server and the client', async () => {
  const host = await startHost(serverCode() + sample(PAGE, 'SIGTERM'))
  await uploadThrough(host)
  await host.stop()
  await using log = await followWal(join(host.cwd, 'sales'), { encoding })
  await expectLines(log, LINES)
})

it('stops at a refused part, continues once it is corrected, and fails for another file under the same id', async () => {
  const [cwd, port] = [writeProgram(serverCode() + sample(PAGE, 'SIGTERM')), await freePort()]
  const server = await startServer(cwd, port)
  const upload = () => startClient(cwd, port).ended
  writeFileSync(join(cwd, 'sales.ndjson'), fileOf(4001).replace('"item":"3000.', '"typo":"3000.'))
  const refused = await upload()
  expect(refused).toEqual({ code: 1, errors: expect.stringContaining('aaab: 400') })

  const part = join(cwd, refused.errors.split(':')[0]!)
  writeFileSync(part, readFileSync(part, 'utf8').replace('typo', 'item'))
  expect([await upload(), await upload()]).toMatchObject([{ code: 0 }, { code: 0 }])

  writeFileSync(join(cwd, 'sales.ndjson'), fileOf(1))
  expect(await upload()).toEqual({ code: 1, errors: expect.stringContaining('aaaa: 422') })
  server.child.kill('SIGTERM')
  await server.ended
  await using log = await followWal(join(cwd, 'sales'), { encoding })
  await expectLines(log, 4001)
})

it('says that it has sent nothing after a restore, and its advice stores the lost part once', async () => {
  const [cwd, port] = [writeProgram(serverCode() + sample(PAGE, 'SIGTERM')), await freePort()]
  async function upload() {
    const server = await startServer(cwd, port)
    const result = await startClient(cwd, port).ended
    server.child.kill('SIGTERM')
    await server.ended
    return result
  }
  writeFileSync(join(cwd, 'sales.ndjson'), fileOf(2001))
  expect(await upload()).toEqual({ code: 0, errors: '' })
  const restored = await openWal(join(cwd, 'sales'), { encoding })
  await restored.truncateAfter(2000).finally(() => restored.close())

  const { errors } = await startClient(cwd, port).ended
  expect(errors).toContain('Nothing was sent')
  rmSync(join(cwd, /delete '(.*)'/.exec(errors)![1]!), { recursive: true })
  expect(await upload()).toEqual({ code: 0, errors: '' })
  await using log = await followWal(join(cwd, 'sales'), { encoding })
  await expectLines(log, 2001)
})

it('sends a confirmed file again to another account or server, but not to the same', async () => {
  const received: string[] = []
  async function listen(name: string): Promise<number> {
    const port = await freePort()
    const server = createServer((request, response) => {
      received.push(atob(request.headers.authorization!.replace('Basic ', '')) + name)
      response.end()
    }).listen(port, '127.0.0.1')
    onTestFinished(() => server.close().closeAllConnections())
    await once(server, 'listening')
    return port
  }

  const cwd = workingDirectory()
  writeFileSync(join(cwd, 'sales.ndjson'), fileOf(1))
  for (const port of [await listen('staging'), await listen('production')])
    for (const account of ['ada', 'ada', 'bob'])
      expect(await startClient(cwd, port, account).ended).toMatchObject({ code: 0 })
  expect(received).toEqual(['ada:staging', 'bob:staging', 'ada:production', 'bob:production'])
})

it('fails for a pipe, which the script cannot read twice', () => {
  const args = ['-c', 'echo 1 | sh -c "$0" upload.sh /dev/stdin monday http://127.0.0.1:1/sales', SCRIPT]
  const result = spawnSync('sh', args, { cwd: workingDirectory(), encoding: 'utf8' })
  expect(result).toMatchObject({ status: 1, stderr: '/dev/stdin is not a regular file\n' })
})
