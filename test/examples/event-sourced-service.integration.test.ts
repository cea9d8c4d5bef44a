import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { type IncomingMessage, type RequestOptions, request } from 'node:http'
import { delimiter, dirname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { json } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { gunzipSync } from 'node:zlib'
import { beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { isGzipFile } from '../helpers/compressed.js'
import { freePort } from '../helpers/jetstream/server.js'
import { requireTools } from '../helpers/machine.js'
import { withoutChanceWarnings } from '../helpers/printed.js'
import { fromRoot } from '../helpers/project.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { sample } from '../helpers/samples/programs.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { IS_SOAK } from '../helpers/tier.js'

const NAME = 'service'
const IMPORT = /^import .*/gm
const WORKERS = 2
const RELOADS = IS_SOAK ? 50 : 4
const guide = readFileSync(fromRoot('examples/event-sourced-service/README.md'), 'utf8')
const eventually = (check: () => unknown) => vi.waitFor(check, { timeout: 100_000, interval: 50 })

const scripts = { 'node:http': '', Fastify: '' }
beforeAll(async () => {
  requireTools('pm2')
  scripts['node:http'] = join(await compileExamples('service'), 'event-sourced-service/service.js')
  const directory = dirname(scripts['node:http'])
  scripts.Fastify = join(directory, `${NAME}-fastify.js`)
  const read = (name: string) => readFileSync(join(directory, `${name}.js`), 'utf8')
  writeFileSync(scripts.Fastify, read(NAME).replace('seats-server.js', 'seats-fastify.js'))
  writeFileSync(join(directory, 'seats-fastify.js'), onFastify(read('seats-server')))
})

/** Replaces the example's server with the guide's lines for Fastify, and lists the seats from the read model. */
function onFastify(program: string): string {
  const view = sample('guides/sqlite.md', 'function queryHolders').replace(/(?<=key)!/g, '')
  const routes = `
    const wal = log
    ${view.replace(IMPORT, '')}
    app.get('/seats', async () => (await queryHolders()).map(({ seat }) => seat))
    app.addContentTypeParser('*', (_request, _body, done) => done(null))
    app.get('/feed', (request, reply) => sendFeed(log, request.raw, reply.hijack().raw))
    app.all('/*', async request => JSON.stringify((await route(service, request.raw)) ?? null))`
  const lines = /^const app = Fastify.*?(?=```)/ms.exec(guide)![0].replace('await app.ready', `${routes}\n$&`)
  const server = /^( +)const server = createServer\(.*?^\1}\);$/ms.exec(program)![0]
  return `import Fastify from 'fastify'\n${view.match(IMPORT)!.join('\n')}\n${program.replace(server, lines).replace('function listen', 'async $&')}`
}

/** Runs the example under a private pm2 daemon, which is stopped when the test ends. */
async function startService(script = scripts['node:http']) {
  const cwd = tempDirectory('pm2')
  const port = await freePort()
  const env = {
    PATH: `${dirname(process.execPath)}${delimiter}${process.env['PATH']}`,
    HOME: cwd,
    PORT: String(port),
    EMAIL_SECRET: 'for this test',
    PM2_HOME: join(cwd, 'pm2'),
    // Otherwise pm2 reports to its makers on its first run, and once a day.
    PM2_DISCRETE_MODE: 'true',
    PM2_DISABLE_VERSION_CHECK: 'true',
  }
  const pm2 = async (...args: string[]) => (await promisify(execFile)('pm2', args, { cwd, env })).stdout
  onTestFinished(async () => {
    await pm2('kill')
    rmSync(cwd, { recursive: true, maxRetries: 5 })
  })
  // The guide's settings, with limits that suit a loaded machine.
  const [app] = JSON.parse(/```json\n(.*?)```/s.exec(guide)![1]!).apps
  const limits = { listen_timeout: 100_000, kill_timeout: 100_000 }
  const apps = [{ ...app, ...limits, script, instances: WORKERS, error_file: 'errors', merge_logs: true }]
  writeFileSync(join(cwd, 'pm2.json'), JSON.stringify({ apps }))
  await pm2('start', 'pm2.json')

  /** Each request has its own connection, so that consecutive ones reach different workers. */
  async function open(options: RequestOptions, body?: unknown): Promise<IncomingMessage> {
    const sent = request({ ...options, host: '127.0.0.1', port, agent: false }).end(JSON.stringify(body))
    return (await once(sent, 'response'))[0]
  }
  async function call(method: string, path: string, body?: unknown) {
    const response = await open({ method, path, signal: AbortSignal.timeout(100_000) }, body)
    return { status: response.statusCode, body: (await json(response)) as Record<string, unknown> }
  }
  await eventually(async () => expect(await call('GET', '/health')).toEqual({ status: 200, body: 'ok' }))
  return {
    open,
    call,
    reload: () => pm2('reload', app.name),
    restarts: async () => JSON.parse(await pm2('jlist')).map((worker: never) => worker['pm2_env']['restart_time']),
    // A slow fsync depends on the machine's load.
    errors: () => withoutChanceWarnings(readFileSync(join(cwd, 'errors'), 'utf8')),
    stored: () =>
      readdirSync(join(cwd, 'customers'), { withFileTypes: true })
        .filter(file => file.isFile())
        .map(({ name }) => ({ name, bytes: readFileSync(join(cwd, 'customers', name)) }))
        .map(({ name, bytes }) => (isGzipFile(name, bytes) ? gunzipSync(bytes) : bytes).toString('latin1'))
        .join(),
  }
}

type Service = Awaited<ReturnType<typeof startService>>

/** Reconnects like an EventSource, until it has received the entry of `lastKey`. */
async function subscribe({ open }: Service, lastKey: string) {
  const feed = { indexes: [] as number[], connections: 0 }
  let lastEventId = ''
  const connect = () => open({ path: '/feed', headers: { accept: 'text/event-stream', 'last-event-id': lastEventId } })
  async function read(response: IncomingMessage): Promise<boolean> {
    expect(response.statusCode).toBe(200)
    feed.connections++
    let block: Record<string, string> = {}
    try {
      for await (const line of createInterface(response)) {
        const [, field, value] = /^(\w+): (.*)/.exec(line) ?? []
        if (field) block[field] = value!
        if (line !== '') continue
        lastEventId = block['id'] ?? lastEventId
        const entry = !block['event'] && block['data'] && JSON.parse(block['data'])
        block = {}
        if (entry) feed.indexes.push(entry.index)
        if (entry?.key === lastKey) return true
      }
    } catch (error) {
      expect(error).toMatchObject({ code: 'ECONNRESET' })
    } finally {
      response.destroy()
    }
    return false
  }
  async function run(first: IncomingMessage) {
    for (let response: IncomingMessage | undefined = first; !(response && (await read(response))); )
      response = await connect().catch(error => void expect(error).toMatchObject({ code: 'ECONNRESET' }))
    return feed
  }
  const ended = run(await connect())
  // The test awaits it later, unless it has failed before.
  ended.catch(() => undefined)
  return { ended }
}

it('runs the commands in one process, as the guide describes', async () => {
  const script = join(dirname(scripts['node:http']), 'one-process.js')
  const program = `
    import { json, openWal } from 'walrus-wal'
    import { serve } from './seats.js'

    const functions = serve(await openWal('customers', { encoding: json() }))
    await functions.register('customer-7', 'ada@example.com')
    await functions.book('customer-7', 'seat-12A')
    console.log(await functions.seats())`
  writeFileSync(script, program)

  const cwd = tempDirectory('one-process')
  onTestFinished(() => rmSync(cwd, { recursive: true }))
  const { stdout } = await promisify(execFile)(process.execPath, [script], { cwd, env: { EMAIL_SECRET: 'test' } })
  expect(stdout).toBe("[ 'seat-12A' ]\n")
})

it('opens the read model while another worker is creating its file', async () => {
  const script = join(dirname(scripts['node:http']), 'new-file.js')
  const opening = /^const database = .*?(?=^database\.exec\(`)/ms.exec(
    sample('guides/sqlite.md', 'function queryHolders'),
  )![0]
  const program = `
    import { DatabaseSync } from 'node:sqlite'
    const other = new DatabaseSync('holders-1.db')
    other.exec('BEGIN IMMEDIATE')
    ${opening}
    console.log('opened')`
  writeFileSync(script, program)

  const cwd = tempDirectory('new-file')
  onTestFinished(() => rmSync(cwd, { recursive: true }))
  expect((await promisify(execFile)(process.execPath, [script], { cwd })).stdout).toBe('opened\n')
})

it.each(['node:http', 'Fastify'] as const)(
  'fails no request and serves no stale read during pm2 reloads on %s',
  async name => {
    const service = await startService(scripts[name])
    const { call } = service
    const feed = await subscribe(service, 'seat-last')
    let isReloading = true

    /** Returns the number of customers that it registered. */
    async function runClient(client: string): Promise<number> {
      let count = 0
      do {
        const [id, seat] = [`customer-${client}${++count}`, `seat-${client}${count}`]
        expect(await call('PUT', `/${id}`, { email: `${id}@example.com` })).toMatchObject({ status: 200 })
        expect(await call('PUT', `/${id}/${seat}`)).toMatchObject({ status: 200 })
        expect(await call('GET', '/seats')).toEqual({ status: 200, body: expect.arrayContaining([seat]) })
        expect(await call('GET', `/${id}`)).toMatchObject({ status: 200, body: { seats: [seat] } })
        await sleep(20)
      } while (isReloading)
      return count
    }
    async function reloadAll() {
      for (let i = 0; i < RELOADS && isReloading; i++) await service.reload()
    }

    const tasks = [reloadAll(), ...['a', 'b', 'c'].map(runClient)]
    const ends = tasks.map(task => task.finally(() => (isReloading = false)))
    await Promise.allSettled(ends)
    const [, ...counts] = await Promise.all(ends)
    await call('PUT', '/customer-last', { email: 'last@example.com' })
    await call('PUT', '/customer-last/seat-last')
    const { indexes, connections } = await feed.ended
    const length = (counts as number[]).reduce((sum, count) => sum + count, 1)
    // One event for each booking, in order.
    expect(indexes).toHaveLength(length)
    expect(indexes).toEqual([...new Set(indexes)].sort((a, b) => a - b))
    expect(connections).toBeGreaterThan(RELOADS / 2)
    expect(await service.restarts()).toEqual(Array(WORKERS).fill(RELOADS))
    expect(service.errors()).toBe('')
  },
  600_000,
)

it('checks and deduplicates commands, and erases a customer from every worker and from the files', async () => {
  const { call, open, reload, stored, errors } = await startService()
  const status = async (...args: Parameters<typeof call>) => (await call(...args)).status
  async function expectInEveryWorker(path: string, body: unknown) {
    for (let i = 0; i < 2 * WORKERS; i++) expect(await call('GET', path)).toEqual({ status: 200, body })
  }

  const statuses = async (calls: Promise<number | undefined>[]) => (await Promise.all(calls)).sort()
  const register = (id: number, email: string) => status('PUT', `/customer-${id}`, { email })

  expect(await statuses([1, 1, 1].map(id => register(id, 'Lovelace@example.com')))).toEqual([200, 200, 200])
  expect(await register(2, 'Turing@example.com')).toBe(200)
  expect(await statuses([3, 4, 5].map(id => register(id, 'eve@example.com')))).toEqual([200, 409, 409])
  expect([await register(2, 'other@example.com'), await register(6, 'turing@example.com')]).toEqual([409, 409])
  expect([await status('PUT', '/customer-6/seat-a'), await status('PUT', '/customer-6', null)]).toEqual([404, 400])
  await Promise.all([1, 2, 3].map(() => call('PUT', '/customer-2/seat-z')))
  const bookings = [...'abcdez'].map(seat => status('PUT', `/customer-1/seat-${seat}`))
  expect(await statuses(bookings)).toEqual([200, 200, 200, 200, 409, 409])
  await expectInEveryWorker('/customer-2', { email: 'Turing@example.com', seats: ['seat-z'] })

  const feedStatus = async (id: string) =>
    (await open({ path: '/feed', headers: { 'last-event-id': id } })).resume().statusCode
  expect(await feedStatus('not an id')).toBe(400)

  async function readFeed(id: string, end: RegExp): Promise<string> {
    let text = ''
    for await (const chunk of await open({ path: '/feed', headers: { 'last-event-id': id } })) {
      text += chunk
      if (end.test(text)) break
    }
    return text
  }
  const editedId = /^id: (.+)$/m.exec(await readFeed('', /event: position/))![1]!.replace(/^\d+/, '0')
  expect(await readFeed(editedId, /seat-z/)).not.toContain('@example.com')
  expect(await status('PUT', '/customer-6', { email: 'a@example.com', padding: 'x'.repeat(5000) })).toBe(413)

  expect(await status('DELETE', '/customer-1')).toBe(200)
  await expectInEveryWorker('/customer-1', null)
  await expectInEveryWorker('/seats', ['seat-z'])
  // Each new owner compacts.
  await reload()
  await eventually(() => expect([...new Set(stored().match(/Lovelace|Turing/g))]).toEqual(['Turing']))
  await expectInEveryWorker('/seats', ['seat-z'])
  expect([await register(6, 'lovelace@example.com'), await status('PUT', '/customer-6/seat-a')]).toEqual([200, 200])
  expect(errors()).not.toContain('failed')
}, 300_000)

it('answers a refused call with 503 and Retry-After, and does not log it', async () => {
  const cwd = tempDirectory('overloaded')
  onTestFinished(() => rmSync(cwd, { recursive: true }))
  // The first call takes the only place, and never returns.
  const script = join(dirname(scripts['node:http']), 'overloaded.js')
  const program = `
    import { shareWal } from 'walrus-wal/shared'
    import { listen } from './seats-server.js'
    const taken = Promise.withResolvers()
    const serve = () => ({ seats: () => new Promise(() => taken.resolve(true)) })
    const wal = await shareWal('log', { serve, maxRunningCalls: 1, timeoutMs: 3000 })
    listen(wal, wal)
    // A stall of this process can get the first call refused too.
    while (!(await Promise.race([taken.promise, wal.call('seats').catch(() => false)]))) {}
    const response = await fetch('http://127.0.0.1:' + process.env.PORT + '/seats')
    console.log(response.status, response.headers.get('retry-after'), await response.text())
    process.exit()`
  writeFileSync(script, program)

  const env = { PORT: String(await freePort()), EMAIL_SECRET: 'for this test' }
  const { stdout, stderr } = await promisify(execFile)(process.execPath, [script], { cwd, env })
  expect(stdout).toBe('503 1 {"error":"WAL_OVERLOADED"}\n')
  expect(stderr).not.toContain('Nothing was run')
})
