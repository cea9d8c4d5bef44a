// A host of the rig, on the built package and with the settings of the guide. It follows the log with a warm view and a
// reader. Once it is the writer, it also appends, and runs the view and a consumer. hosts.ts receives its reports.
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { crc32 } from 'node:zlib'
import { connect } from '@nats-io/transport-node'
import { firstValueFrom, lastValueFrom, retry, tap } from 'rxjs'
import { json } from 'walrus-wal'
import { followJetStreamWal, openJetStreamWal } from 'walrus-wal/jetstream'
import { scanLog } from 'walrus-wal/rxjs'

const ROUND_MS = 150
const MAX_PENDING_APPENDS = 20
/** Makes a snapshot take two messages. */
const ballast = new Uint8Array(30_000)

const { id, servers, revision, hasRemoteConsumer } = JSON.parse(process.argv[2])

const REVISIONS = {
  1: {
    initial: () => ({ count: 0, chain: 0, ballast }),
    evolve: ({ count, chain }, entry) => ({ count: count + 1, chain: crc32(entry.id, chain), ballast }),
  },
  2: {
    initial: () => ({ pair: [0, 0], ballast }),
    evolve: ({ pair: [count, chain] }, entry) => ({ pair: [count + 1, crc32(entry.id, chain)], ballast }),
    migrations: [{ from: 1, to: 2, migrate: ({ count, chain }) => ({ pair: [count, chain], ballast }) }],
  },
}
const view = { ...REVISIONS[revision], revision, saveIntervalMs: 1000 }

let isAppending = true
let isClosing = false

function report(message) {
  return new Promise(resolve => process.send(message, resolve))
}

function reportState(type, state) {
  const [count, chain] = revision === 1 ? [state.count, state.chain] : state.pair
  return report({ type, state: { count, chain } })
}

function reportRead(reader, entries) {
  return report({ type: 'read', reader, entries: entries.map(({ index, data }) => [index, data.id]) })
}

function describe({ code, fenced, lost, message }) {
  return { code, fenced, lost, message }
}

function warn(fields, text) {
  void report({ type: 'warning', text, detail: fields.error?.message ?? fields.reason })
}

async function fail(part, error) {
  if (isClosing) return // Closing ends the view, the consumer and the queries with an error.
  await report({ type: 'failed', part, ...describe(error) })
  await sleep(50) // The oracle also needs the rejections of the pending appends.
  process.exit(1)
}

function runView(states) {
  return lastValueFrom(states.pipe(tap(state => reportState('state', state))))
}

const options = { encoding: json(), durability: 'disk', logger: { debug() {}, info() {}, warn, error: warn } }
const failover = { pingInterval: 1000, timeout: 2000, maxReconnectAttempts: -1, waitOnFirstConnect: true }
// The scenario chooses the first server.
const connection = await connect({ servers, noRandomize: true, ...failover })

async function follow() {
  const follower = await followJetStreamWal(connection, 'rig', { ...options, waitForLog: true })
  follower.on('truncate', ({ side }) => {
    if (side === 'after') warn({}, 'the follower has discarded entries')
  })
  const reading = hasRemoteConsumer
    ? follower.consumer('remote').run(entries => reportRead('remote', entries))
    : tail(follower)
  await Promise.all([reading, runView(scanLog(follower, 'chain', view).pipe(retry({ delay: 1000 })))])
}

/** Retention may overtake a tail, which then starts again under a new name. */
async function tail(follower) {
  for (let round = 0; ; round++) {
    try {
      for await (const entry of follower.tail({ from: follower.firstIndex }))
        await reportRead(`tail ${round} of ${id}`, [entry])
    } catch (error) {
      if (error.lost !== 'before') throw error
    }
    await sleep(200)
  }
}

async function write() {
  const retention = { maxBytes: 250_000, holdForConsumers: ['chain', 'local', 'remote'] }
  const wal = await openJetStreamWal(connection, 'rig', { ...options, retention, maxBytes: 16 << 20 })
  wal.once('fail', ({ error }) => fail('log', error))
  void report({ type: 'opened', lastIndex: wal.lastIndex })

  const states = scanLog(wal, 'chain', view)
  const requests = {
    query: async () => reportState('answer', await firstValueFrom(states)),
    audit: () => audit(wal),
    close: () => close(wal),
  }
  process.on('message', ({ type }) => requests[type]().catch(error => fail(type, error)))
  const consuming = wal.consumer('local').run(entries => reportRead('local', entries))
  await Promise.all([runView(states), consuming, keepAppending(wal)])
}

/** Two appends of each round are in flight together. In every tenth round, the second needs two messages. */
async function keepAppending(wal) {
  let count = 0
  let pending = 0

  async function append(entries, bytes) {
    const ids = Array.from({ length: entries }, () => `${id}:${++count}`)
    pending++
    await wal.appendBatch(ids.map(id => ({ id, pad: 'x'.repeat(bytes) }))).then(
      ({ firstIndex }) => report({ type: 'acknowledged', firstIndex, ids }),
      error => report({ type: 'rejected', ids, ...describe(error) }),
    )
    pending--
  }

  for (let round = 0; isAppending; round++) {
    if (pending <= MAX_PENDING_APPENDS) {
      void append(1, 100)
      await nextTurn()
      if (round % 10 === 0) void append(3, 9000)
      else void append(1, 100)
    }
    await sleep(ROUND_MS)
  }
}

/** Stops appending, and reads the whole log. */
async function audit(wal) {
  isAppending = false
  await sleep(2 * ROUND_MS)
  await wal.sync()
  const { firstIndex, lastIndex } = wal
  await reportRead(`replay of ${id}`, await wal.replay().toArray())
  const { ok } = await wal.verify()
  await report({ type: 'audited', ok, firstIndex, lastIndex })
}

async function close(wal) {
  isClosing = true
  isAppending = false
  await wal.close().finally(() => process.exit(0))
}

process.on('disconnect', () => process.exit(0))
setInterval(() => report({ type: 'connected', server: connection.info?.server_name }), 500)
follow().catch(error => fail('follower', error))
write().catch(error => fail('writer', error))
