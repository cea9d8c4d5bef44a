// Runs the small service in server processes: as it is, and with frameworks, a consumer, a feed and an archive.
import { exec } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { EventSource } from 'eventsource'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { requireTools } from '../helpers/machine.js'
import { startProgram } from '../helpers/program.js'
import { readProjectFile } from '../helpers/project-files.js'
import { SHELL_PRELUDE } from '../helpers/samples/backup-page.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'
import { credentials, S3Server } from '../helpers/ship/s3-server.js'
import { replace } from './request-server.js'

const WAIT = { timeout: 60_000, interval: 10 }
const PRINTED = readProjectFile(join('examples', 'exactly-once-ingestion/small-service.ts'))
const CONSUMER = `
  wal.consumer('mailer').run(async (entries, { entryId }) => {
    for (const entry of entries) console.log('sold', entry.data.item, entryId(entry))
  }, { onError: 'retry', chunkMaxEntries: 1 })
`
const FEED_ROUTE = `
  if (request.url === '/feed') return sendEvents(wal, request, response, { from: 'end' })`
const SERVICE = `import { sendEvents } from 'walrus-wal/http'\n${PRINTED}`
  .replace('response) => {', `$&${FEED_ROUTE}`)
  .replace('await totals.run()', `${CONSUMER}$&`)
const IN_EXPRESS = `import express from 'express'\n${SERVICE.replace('createServer(', 'express().use(')}`
// The feed is as the guide to streams describes it.
const IN_HONO = SERVICE.replace(
  /^createServer\((.*?)\)\.listen/ms,
  `import { createAdaptorServer } from '@hono/node-server'
  import { RESPONSE_ALREADY_SENT } from '@hono/node-server/utils/response'
  import { Hono } from 'hono'
  const handle = $1
  const app = new Hono().all('*', c => handle(c.env.incoming, c.env.outgoing).then(() => RESPONSE_ALREADY_SENT))
  createAdaptorServer(app).listen`,
)
const LISTEN = `.listen(Number(process.argv[2]), '127.0.0.1', function () { console.log(this.address().port) })`

const shell = promisify(exec)
const bodyOf = (...items: unknown[]) => items.map(item => `${JSON.stringify({ item })}\n`).join('')
const soldOnce = (...items: string[]) => items.map(item => ({ item, sold: 1 }))

/** The archive guide's program, around the small service's server with the line that the guide adds. */
function archivedService(): string {
  const [, line, added] = /```diff\n (.*)\n\+(.*)\n/.exec(readProjectFile('docs/guides/archive.md'))!
  const [server] = /^createServer\(.*?\.listen\(.*?\)/ms.exec(PRINTED)!
  const imports = PRINTED.match(/^import .* from 'node:(http|stream\/promises)'/gm)!.join('\n')
  const program = sample('guides/archive.md', 'restoreReadModels(')
  return `${imports}\n${replace(program, '// Start your server here.', replace(server, line!, `${line}\n${added}`))}`
}

/** Returns the program's directory. */
function install(source: string): string {
  return writeProgram(source.replace(/\.listen\(.*?\)/, LISTEN))
}

async function start(cwd: string, wantedPort = 0) {
  const program = startProgram(cwd, 'main.mjs', String(wantedPort))
  await vi.waitFor(() => expect(program.stdout, program.stderr).toMatch(/^\d+$/m), WAIT)
  const port = Number(/^\d+$/m.exec(program.stdout)![0])
  const url = `http://127.0.0.1:${port}`
  const post = async (key: string | undefined, body: string) => {
    const headers = { connection: 'close', ...(key && { 'idempotency-key': key }) }
    const response = await fetch(url, { method: 'POST', headers, body })
    const text = await response.text()
    return response.ok ? text : response.status
  }
  const totals = async () => (await fetch(`${url}/totals`, { headers: { connection: 'close' } })).json()
  return { program, port, url, post, totals }
}

it('differs for each framework', () => {
  expect(new Set([SERVICE, IN_EXPRESS, IN_HONO]).size).toBe(3)
})

it('answers the curl lines as their comments say', async () => {
  requireTools('curl')
  const { url, totals } = await start(install(PRINTED))
  const lines = [...PRINTED.matchAll(/^\/\/ +(curl .*?) +# (\d+) ?(\w*)/gm)]
  expect(lines).toHaveLength(4)
  for (const [, command, status, body] of lines) {
    const { stdout } = await shell(`${command!.replace('localhost:8080', url)} --noproxy '*' -w ' %{http_code}'`)
    expect(stdout).toMatch(new RegExp(`${body} ${status}$`))
  }
  expect(await totals()).toEqual(soldOnce('tea'))
})

it('stores each upload once, and nothing of one that it refuses', async () => {
  const { url, post, totals } = await start(install(PRINTED))
  const streamed = { headers: { 'idempotency-key': 'a' }, body: new Blob([bodyOf('tea')]).stream() }
  expect(await fetch(url, { ...streamed, method: 'POST', duplex: 'half' })).toMatchObject({ status: 411 })
  expect(await post('a', '{"item":"tea","phone":"555-0100"}')).toBe(400)
  expect(await post('a', bodyOf('tea', 7))).toBe(400)
  expect(await post('a', `${bodyOf('tea')}{"item":`)).toBe(400)
  expect(await post('a', bodyOf('tea').repeat(200_000))).toBe(413)
  expect(await post(undefined, bodyOf('tea'))).toBe(400)
  expect(await totals()).toEqual([])

  const answers = await Promise.all(Array.from({ length: 10 }, () => post('a', bodyOf('tea', 'jam'))))
  expect(answers.sort()).toEqual([...Array(9).fill('duplicate'), 'stored'])
  expect([await post('a', bodyOf('tea')), await post('a', '')]).toEqual([422, 422])
  expect(await totals()).toEqual(soldOnce('tea', 'jam'))
})

describe.each([
  ['node:http', SERVICE],
  ['Express', IN_EXPRESS],
  ['Hono', IN_HONO],
])('with a consumer and a feed in %s', (_, source) => {
  it('continues its view, consumer and feed after a kill', async () => {
    const cwd = install(source)
    const first = await start(cwd)
    await first.post('old', bodyOf('old'))

    const feed = new EventSource(`${first.url}/feed`)
    onTestFinished(() => feed.close())
    const received: string[] = []
    feed.onmessage = ({ data }) => received.push(JSON.parse(data).data.item)
    await vi.waitUntil(() => feed.readyState === feed.OPEN, WAIT)
    await first.post('a', bodyOf('tea'))
    await vi.waitUntil(() => received.length > 0 && first.program.stdout.includes('sold tea'), WAIT)

    await first.program.kill()
    const second = await start(cwd, first.port)
    expect(await second.post('a', bodyOf('tea'))).toBe('duplicate')
    expect(await second.post('b', bodyOf('jam'))).toBe('stored')

    expect(await second.totals()).toEqual(soldOnce('old', 'tea', 'jam'))
    await vi.waitUntil(() => received.includes('jam') && second.program.stdout.includes('sold jam'), WAIT)
    expect(received).toEqual(['tea', 'jam'])
    // An entry that is delivered again has the same id.
    expect(new Set((first.program.stdout + second.program.stdout).match(/^sold .*/gm)).size).toBe(3)
  })
})

it('answers 503 while the archive is down, and continues on a new machine', async () => {
  const server = new S3Server('minio')
  onTestFinished(() => server.stop())
  await server.start()
  onTestFinished(() => void vi.unstubAllEnvs())
  vi.stubEnv('AWS_ACCESS_KEY_ID', credentials.accessKeyId)
  vi.stubEnv('AWS_SECRET_ACCESS_KEY', credentials.secretAccessKey)
  vi.stubEnv('AWS_ENDPOINT_URL', server.endpoint)
  vi.stubEnv('AWS_REGION', 'us-east-1')

  const source = archivedService()
  const old = await start(install(source))
  await expect.poll(() => old.post('a', bodyOf('tea'))).toMatch(/stored|duplicate/)
  await server.kill()
  expect(await Promise.all([old.post('b', bodyOf('jam')), old.post('b', bodyOf('jam'))])).toEqual([503, 503])
  await server.start()
  await expect.poll(() => old.post('b', bodyOf('jam'))).toBe('duplicate')

  const cwd = install(source)
  const [restore] = /^npx .* --promote$/m.exec(readProjectFile('docs/operations/backup.md'))!
  await shell(`${SHELL_PRELUDE}\n${restore}`, { cwd })
  const next = await start(cwd)
  // On a machine that stalls, the wait for the archive can time out.
  const isFinal = (answer: string | number) => answer !== 503 && answer
  expect(await vi.waitUntil(() => next.post('b', bodyOf('jam')).then(isFinal), WAIT)).toBe('duplicate')
  expect(await next.totals()).toEqual(soldOnce('tea', 'jam'))
  expect(next.program.stderr).not.toContain('miss entries')

  expect(await old.post('c', bodyOf('milk')).catch(() => 503)).toBe(503)
  expect(await old.program.ended).toBe(1)
})
