// What a server pays for small writes: many short requests at once, and a trickle of lone appends.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { payloads } from '../lib/data.mjs'
import { groupCommit, stores } from '../lib/stores.mjs'

const LINES_PER_REQUEST = 5
const REQUESTS_PER_STEP = 1000
const TRICKLE = { entries: 100, intervalMs: 10 }

async function pipedIntoLog({ walrus, directory }) {
  const wal = await walrus.openWal(directory, { encoding: walrus.json() })
  return {
    store: request => pipeline(request, wal.writable({ input: 'lines' })),
    lastIndex: () => wal.lastIndex,
    close: () => wal.close(),
  }
}

/** Like the log, this checks that each line is JSON, and keeps its text. */
function checkedLines(chunks) {
  const lines = Buffer.concat(chunks).toString().trimEnd().split('\n')
  for (const line of lines) JSON.parse(line)
  return lines
}

/** Events cost less than an async iterator. */
async function readLines(request) {
  const chunks = []
  await new Promise((resolve, reject) => {
    request.on('data', chunk => chunks.push(chunk))
    request.on('end', resolve).on('error', reject)
  })
  return checkedLines(chunks)
}

/** Shows how much of the difference to the log is the cost of pipeline() itself. */
async function pipeLines(request) {
  const chunks = []
  function write(chunk, _encoding, callback) {
    chunks.push(chunk)
    callback()
  }
  await pipeline(request, new Writable({ write }))
  return checkedLines(chunks)
}

const bufferedIntoSqlite = (read, isGrouped) => async context => {
  const { appendBatch, lastIndex, close } = await stores.SQLite({ ...context, payload: 'bytes' })
  const commit = isGrouped ? groupCommit(requests => appendBatch(requests.flat())) : appendBatch
  return { store: async request => commit(await read(request)), lastIndex, close }
}

const serving = open => async context => {
  const { store, lastIndex, close } = await open(context)
  // The connections stay idle while the other contenders run.
  const server = createServer(
    { keepAliveTimeout: 0, headersTimeout: 0, requestTimeout: 0 },
    async (request, response) => {
      await store(request)
      response.end()
    },
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const clients = fork(new URL('../lib/ndjson-clients.mjs', import.meta.url), [
    server.address().port,
    LINES_PER_REQUEST,
  ])
  clients.on('exit', code => assert.equal(code, 0, 'The clients failed.'))

  let requests = 0
  context.after(async () => {
    clients.disconnect()
    assert.equal(lastIndex(), requests * LINES_PER_REQUEST)
    await close()
  })
  return async () => {
    clients.send(REQUESTS_PER_STEP)
    await once(clients, 'message')
    requests += REQUESTS_PER_STEP
    return REQUESTS_PER_STEP
  }
}

export const pipedRequestsJob = {
  name: 'piped-requests',
  title: 'Pipe small HTTP requests into `writable()`',
  unit: 'requests/s',
  warmUpMs: 1500,
  contenders: {
    'walrus-wal': serving(pipedIntoLog),
    SQLite: serving(bufferedIntoSqlite(readLines, false)),
    'SQLite batched by hand': serving(bufferedIntoSqlite(readLines, true)),
    'SQLite batched, behind `pipeline()`': serving(bufferedIntoSqlite(pipeLines, true)),
  },
}

/** Returns the CPU time for each entry, including that of the timer. */
const trickling = name => async context => {
  const store = await stores[name]({ ...context, payload: 'json' })
  context.after(() => store.close())
  // A service that has run for hours has optimized code, which a warm-up at this rate would not reach.
  for (let i = 0; i < context.scaled(5000); i++) await store.appendAlone(payloads.json(i))

  return async () => {
    const [before, start, usage] = [store.lastIndex(), performance.now(), process.cpuUsage()]
    for (let i = 1; i <= TRICKLE.entries; i++) {
      await store.appendAlone(payloads.json(i))
      await sleep(Math.max(0, start + i * TRICKLE.intervalMs - performance.now()))
    }
    const { user, system } = process.cpuUsage(usage)
    assert.equal(store.lastIndex(), before + TRICKLE.entries)
    return (user + system) / TRICKLE.entries
  }
}

export const steadyStateJob = {
  name: 'steady-state',
  title: 'A steady 100 appends a second',
  unit: 'CPU µs/entry',
  contenders: { 'walrus-wal': trickling('walrus-wal'), SQLite: trickling('SQLite') },
}
