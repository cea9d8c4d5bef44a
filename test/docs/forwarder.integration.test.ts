// Runs the senders of the store-and-forward guide and of the recipes, as they are printed.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal } from 'walrus-wal'
import { startSink } from '../helpers/http-sink.js'
import { freePort } from '../helpers/jetstream/server.js'
import { range } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'
import { numbersOf, startProgram } from '../helpers/program.js'
import { readProjectFile } from '../helpers/project-files.js'
import { recipeCode, sample, writeProgram } from '../helpers/samples/programs.js'
import { IS_SOAK } from '../helpers/tier.js'
import { startOpenSearch } from './opensearch.js'

const until = (condition: () => unknown) => vi.waitUntil(condition, { timeout: 60_000 })

const GUIDE = 'guides/store-and-forward.md'

/** The guide's program, changed as its diff says. */
function forwarderWithBatch(): string {
  const [, before, after] = /```diff\n-(.*forwardToHttp.*)\n\+(.*)\n/.exec(readProjectFile(`docs/${GUIDE}`))!
  const program = sample(GUIDE, 'async function forward')
  expect(program).toContain(before)
  return program.replace(before!, after!)
}

it("stops the guide's service at SIGTERM during an outage, and delivers or dead-letters its events later", async () => {
  const sink = await startSink(() => 503)
  const cwd = writeProgram(sample(GUIDE, 'events-buffer').replace('http://localhost:8080/events', sink.url))
  vi.stubEnv('API_TOKEN', 'letmein')
  onTestFinished(() => void vi.unstubAllEnvs())
  async function runUntil(condition: () => boolean): Promise<void> {
    const program = startProgram(cwd, 'main.mjs')
    await until(condition)
    program.child.kill('SIGTERM')
    expect(await program.ended, program.stderr).toBe(0)
  }

  await runUntil(() => sink.requests.length > 0)
  const [first] = sink.requests
  expect(first!.headers.authorization).toBe('Bearer letmein')

  sink.answer = ({ body }) => (body === first!.body ? 422 : 204)
  await runUntil(() => sink.stored.length === 1)
  await using letters = await openWal(join(cwd, 'rejected-events'), { encoding: json() })
  expect(await letters.replay().toArray()).toMatchObject([
    { data: JSON.parse(first!.body), headers: { 'walrus-error': expect.stringContaining('422') } },
  ])
})

it("sends each line of a backlog as one JSON request with the guide's program for lines", async () => {
  const sink = await startSink(() => (sink.requests.length < 3 ? 503 : 204))
  const lines = range(1, 50).map(n => JSON.stringify({ n }))
  const cwd = writeProgram(`${sample(GUIDE, 'async function forward')}
    await forward([${JSON.stringify(lines.join('\n'))}], '${sink.url}')`)
  const program = startProgram(cwd, 'main.mjs')
  expect(await program.ended, program.stderr).toBe(0)
  expect([...new Set(sink.requests.map(({ body }) => String(body)))]).toEqual(lines)
  expect(new Set(sink.requests.map(({ headers }) => headers['content-type']))).toEqual(new Set(['application/json']))
})

/**
 * nginx with a rate limit and a body limit. While the file `signed-out` exists, it redirects to a page that answers 200.
 * While `throttled` exists, it has a rate limit that even the slowest machine exceeds.
 */
async function startNginx(base: string, port: number, upstream: string) {
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${base}/${name};`)
  const configuration = `daemon off; master_process off; pid ${base}/pid; events {}
    http {
      log_format statuses $status; access_log ${base}/statuses statuses; ${paths.join(' ')}
      limit_req_zone $server_port zone=ingest:1m rate=50r/s; limit_req_status 429;
      limit_req_zone $throttled zone=strict:1m rate=1r/m;
      server {
        listen 127.0.0.1:${port};
        location = /sign-in { return 200 "Please sign in"; }
        location / {
          if (-f ${base}/signed-out) { return 302 /sign-in; }
          set $throttled "";
          if (-f ${base}/throttled) { set $throttled yes; }
          client_max_body_size 300k; limit_req zone=strict; limit_req zone=ingest burst=3 nodelay; proxy_pass ${upstream};
        }
      }
    }`
  writeFileSync(join(base, 'nginx.conf'), configuration)
  const nginx = spawn('nginx', ['-e', `${base}/errors`, '-c', `${base}/nginx.conf`], { stdio: 'inherit' })
  onTestFinished(() => void nginx.kill('SIGKILL'))
  await once(nginx, 'spawn')
  await expect.poll(() => fetch(`http://127.0.0.1:${port}/sign-in`), { timeout: 60_000 }).toHaveProperty('ok', true)
  return nginx
}

it('delivers everything through nginx with limits, an outage, a sign-in redirect, rejected records and kills', async () => {
  requireTools('nginx')
  // About 6 MiB, which is more than the buffer holds.
  const [COUNT, INVALID, OVERSIZED] = [6000, 2500, 4100]
  const cwd = writeProgram(`${forwarderWithBatch()}
    // The source continues after the last stored reading.
    const previous = await openWal('buffer', { encoding: json() })
    const first = previous.lastIndex + 1
    await previous.close()
    await forward(async function* () {
      for (let n = first; n <= ${COUNT}; n++)
        yield JSON.stringify({ n, samples: Array(n === ${OVERSIZED} ? 100_000 : 250).fill(123) }) + '\\n'
      yield 'cut \\ud83c\\n'
    }(), process.argv[2])`)
  let onStored = () => {}
  const sink = await startSink(({ lines }) => {
    if (numbersOf(lines).includes(INVALID)) return 400
    onStored()
    return 204
  })
  const port = await freePort()
  const start = () => startProgram(cwd, 'main.mjs', `http://127.0.0.1:${port}/`)
  const statuses = () => readFileSync(join(cwd, 'statuses'), 'utf8').split('\n')

  writeFileSync(join(cwd, 'signed-out'), '')
  const nginx = await startNginx(cwd, port, sink.url)
  const redirected = start()
  await until(() => statuses().filter(status => status === '302').length >= 4)
  expect(await redirected.kill()).toBe('SIGKILL')
  expect(sink.requests).toEqual([])
  renameSync(join(cwd, 'signed-out'), join(cwd, 'throttled'))

  const throttled = start()
  await until(() => statuses().filter(status => status === '429').length >= 3)
  expect(await throttled.kill()).toBe('SIGKILL')
  rmSync(join(cwd, 'throttled'))

  // Killed after the sink has stored a request, and before the forwarder learns of it.
  for (const count of [500, 2000, 3500]) {
    const forwarder = start()
    onStored = () => void (new Set(sink.stored).size >= count && forwarder.kill())
    expect(await forwarder.ended, forwarder.stderr).toBe('SIGKILL')
  }

  // The last process loses nginx in the middle of a request.
  const forwarder = start()
  onStored = () => void nginx.kill('SIGKILL')
  await once(nginx, 'close')
  await startNginx(cwd, port, sink.url)
  expect(await forwarder.ended, forwarder.stderr).toBe(0)

  expect(numbersOf(sink.stored)).toEqual(range(1, COUNT).filter(n => n !== INVALID && n !== OVERSIZED))
  expect(statuses()).toEqual(expect.arrayContaining(['400', '413', '429']))
  expect(readFileSync(join(cwd, 'invalid-lines'), 'utf8')).toContain('cut \ufffd\n')
  await using rejected = await openWal(join(cwd, 'rejected'), { encoding: json<{ n: number }>() })
  expect((await rejected.replay().toArray()).map(({ data }) => data.n)).toEqual([INVALID, OVERSIZED])
})

it('ends a process with ref: false while a request waits for its answer', async () => {
  const sink = await startSink(() => undefined)
  const cwd = writeProgram(`
    import { once } from 'node:events'
    import { openWal, text } from 'walrus-wal'
    import { forwardToHttp } from 'walrus-wal/http'
    const wal = await openWal('buffer', { encoding: text() })
    await wal.append('a')
    forwardToHttp(wal.consumer('uplink'), { url: '${sink.url}', ref: false, handlerTimeoutMs: Infinity })
    await once(process.stdin.resume(), 'end')`)
  const program = startProgram(cwd, 'main.mjs')
  await until(() => sink.requests.length > 0)
  program.child.stdin.end()
  expect(await program.ended).toBe(0)
})

it('stores each document once in a _bulk endpoint, and dead-letters only the bad one', async () => {
  const documents = new Map<string, number>()
  const outages = [
    { status: 429, error: { type: 'cluster_block_exception' } },
    { status: 400, error: { type: 'index_closed_exception' } },
    {
      status: 400,
      error: { type: 'illegal_argument_exception', reason: 'no write index is defined for alias [logs]' },
    },
  ]
  const sink = await startSink(({ lines }, response) => {
    const items = range(0, lines.length / 2 - 1).map(i => {
      const [id, { n }] = [JSON.parse(lines[2 * i]!).create._id, JSON.parse(lines[2 * i + 1]!)]
      if (n === 7) return { status: 400, error: { type: 'mapper_parsing_exception', reason: 'not a number' } }
      if (n === 9) return { status: 400, error: { type: 'illegal_argument_exception', reason: 'mapper [x] cannot' } }
      if (documents.has(id)) return { status: 409 }
      if (n === 20 && outages.length > 0) return outages.shift()
      documents.set(id, n)
      return { status: 201 }
    })
    return response.end(JSON.stringify({ errors: true, items: items.map(create => ({ create })) }))
  })
  const cwd = writeProgram(`${recipeCode('bulk-sender')}
    import { json, openWal } from 'walrus-wal'
    const [wal, deadLetter] = await Promise.all(['buffer', 'dead'].map(name => openWal(name, { encoding: json() })))
    await wal.appendBatch(Array.from({ length: 20 }, (_, i) => ({ n: i + 1 })))
    const consumer = wal.consumer('bulk')
    forwardToBulk(consumer, '${sink.url}', deadLetter)
    await consumer.waitForCaughtUp()
    for await (const { data, headers } of deadLetter.replay()) console.log(data.n, headers['walrus-error'])
    await Promise.all([wal.close(), deadLetter.close()])`)

  const program = startProgram(cwd, 'main.mjs')
  expect([await program.ended, program.stdout]).toEqual([0, '7 not a number\n9 mapper [x] cannot\n'])
  expect([...documents.values()]).toEqual(range(1, 20).filter(n => n !== 7 && n !== 9))
})

it.runIf(IS_SOAK)(
  'dead-letters what OpenSearch refuses, and waits while it is misconfigured',
  async () => {
    const { url, request } = await startOpenSearch()
    const long = 'x'.repeat(40_000)
    const bad = [
      { samples: [1.5, 2] },
      { mixed: [1, 'a'] },
      { items: [{ a: 1 }, 'b'] },
      { a: 1, 'a.b': 2 },
      Object.fromEntries(range(1, 1001).map(i => [`key${i}`, i])),
      { word: long },
      { flat: { long } },
      { n: 'not a number' },
      range(1, 30).reduce<object>(inner => ({ inner }), { leaf: 1 }),
      { '': 1 },
      { '.': 1 },
      { _id: 'reserved' },
      [1, 2],
      'a string',
      null,
    ]
    const documents = bad.flatMap((document, i) => [document, { n: i }])

    const mappings = { properties: { n: { type: 'long' }, word: { type: 'keyword' }, flat: { type: 'flat_object' } } }
    await request('PUT', '/logs-1', { mappings, aliases: { logs: { is_write_index: false } } })
    const cwd = writeProgram(`${recipeCode('bulk-sender')}
    import { readFileSync } from 'node:fs'
    import { json, openWal } from 'walrus-wal'
    const [wal, deadLetter] = await Promise.all(['buffer', 'dead'].map(name => openWal(name, { encoding: json() })))
    await wal.appendBatch(JSON.parse(readFileSync('documents.json', 'utf8')))
    const consumer = wal.consumer('bulk').on('retry', ({ error }) => console.error(error.message))
    forwardToBulk(consumer, '${url}/logs/_bulk?pipeline=enrich', deadLetter)
    await consumer.waitForCaughtUp()
    console.log(JSON.stringify((await deadLetter.replay().toArray()).map(({ data }) => data)))
    await Promise.all([wal.close(), deadLetter.close()])`)
    writeFileSync(join(cwd, 'documents.json'), JSON.stringify(documents))
    const program = startProgram(cwd, 'main.mjs')

    await until(() => program.stderr.includes('pipeline with id'))
    await request('PUT', '/_ingest/pipeline/enrich', { processors: [] })
    await until(() => program.stderr.includes('no write index'))
    await request('POST', '/_aliases', { actions: [{ add: { index: 'logs-1', alias: 'logs', is_write_index: true } }] })

    await expect.poll(() => program.stdout || program.stderr, { timeout: 60_000 }).toMatch(/^\[/)
    expect(await program.ended).toBe(0)
    expect(JSON.parse(program.stdout)).toEqual(bad)
    await request('POST', '/logs/_refresh')
    expect(await request('GET', '/logs/_count')).toMatchObject({ count: bad.length })
  },
  420_000,
)

it('resends what a sink received in the 15 s before its crash', async () => {
  const sink = await startSink()
  const cwd = writeProgram(`${recipeCode('resend-after-a-crash')}
    import { setTimeout } from 'node:timers/promises'
    import { forwardToHttp } from 'walrus-wal/http'
    await uplink.checkpoint(0)
    await setTimeout(0)
    forwardToHttp(uplink, { url: '${sink.url}' })
    let now = Date.now()
    Date.now = () => now
    for (const line of ['a', 'b', 'c', 'd']) {
      now += 10_000
      const index = wal.submit(line)
      while (progress.at(-1).index < index) await setTimeout(5)
    }
    resend(now)
    await uplink.waitForProcessed(await wal.append('e'))
    await wal.close()`)
  const program = startProgram(cwd, 'main.mjs')
  expect(await program.ended, program.stderr).toBe(0)
  expect(sink.stored.join('')).toBe('abcdcde')
})
