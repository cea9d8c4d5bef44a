// A host of the rig, on the built package and with the settings of the guide. It follows the log with a warm view and a
// reader. Once it is the writer, it also appends, and runs the view and a consumer. hosts.ts receives its reports.
// With `isServed`, it is a host of serveJetStreamWal() instead. Every host then appends and queries through call().
import { EventEmitter, once } from 'node:events'
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { crc32 } from 'node:zlib'
import { connect } from '@nats-io/transport-node'
import { firstValueFrom, fromEvent, lastValueFrom, retry, takeUntil, tap } from 'rxjs'
import { json } from 'walrus-wal'
import { followJetStreamWal, openJetStreamWal, serveJetStreamWal } from 'walrus-wal/jetstream'
import { scanLog } from 'walrus-wal/rxjs'

const ROUND_MS = 150
const MAX_PENDING_APPENDS = 20
/** Makes a snapshot take two messages. */
const ballast = new Uint8Array(30_000)

const { id, servers, revision, hasRemoteConsumer, isServed } = JSON.parse(process.argv[2])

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

function answer(requests) {
  process.on('message', ({ type }) => requests[type]?.().catch(error => fail(type, error)))
}

function runView(states) {
  return lastValueFrom(states.pipe(tap(state => reportState('state', state))), { defaultValue: undefined })
}

const options = { encoding: json(), durability: 'disk', logger: { debug() {}, info() {}, warn, error: warn } }
const retention = { maxBytes: 250_000, holdForConsumers: ['chain', 'local', 'remote'] }
const writerOptions = { ...options, retention, maxBytes: 16 << 20 }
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
  const wal = await openJetStreamWal(connection, 'rig', writerOptions)
  wal.once('fail', ({ error }) => fail('log', error))
  void report({ type: 'opened', lastIndex: wal.lastIndex })

  const states = scanLog(wal, 'chain', view)
  const requests = {
    query: async () => reportState('answer', await firstValueFrom(states)),
    audit: () => audit(wal),
    close: () => close(wal),
  }
  answer(requests)
  void report({ type: 'ready' })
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

async function serve() {
  const rig = new EventEmitter()
  let owner

  const service = serveJetStreamWal(connection, 'rig', {
    ...writerOptions,
    async serve(wal) {
      // Otherwise another host could report a newer entry first, and the oracle would miss it in this log.
      await Promise.all([once(rig, 'noted'), report({ type: 'opened', lastIndex: wal.lastIndex })])
      const states = scanLog(wal, 'chain', view)
      owner = { wal, states }
      return {
        append: async entries => (isAppending ? (await wal.appendBatch(entries)).firstIndex : null),
        query: async () => ({ ...(await firstValueFrom(states)), ballast: null }),
      }
    },
    onOwner: (wal, signal) =>
      Promise.all([
        runView(owner.states.pipe(takeUntil(fromEvent(signal, 'abort')))),
        wal.consumer('local').run(entries => reportRead('local', entries), { signal }),
      ]).catch(async error => {
        await report({ type: 'failed', part: 'onOwner', ...describe(error) })
        throw error
      }),
  })

  answer({
    noted: async () => rig.emit('noted'),
    query: () =>
      service.call('query').then(
        state => reportState('answer', state),
        () => report({ type: 'unanswered' }),
      ),
    audit: () => audit(owner.wal),
    close: () => close(service),
  })
  void report({ type: 'ready' })
  await keepCalling(service)
}

/** One call at a time. A call that has failed may still run after the next one, so it ends its series of ids. */
async function keepCalling(service) {
  let series = 0
  let count = 0

  for (let round = 0; !isClosing; round++) {
    const [entries, bytes] = round % 10 === 0 ? [3, 9000] : [1, 100]
    const ids = Array.from({ length: entries }, () => `${id}/${series}:${++count}`)
    try {
      const firstIndex = await service.call(
        'append',
        ids.map(id => ({ id, pad: 'x'.repeat(bytes) })),
      )
      if (firstIndex === null) return // The owner has begun its audit.
      await report({ type: 'acknowledged', firstIndex, ids })
    } catch (error) {
      series++
      await report({ type: 'rejected', ids, ...describe(error) })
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

async function close(log) {
  isClosing = true
  if (!isServed) isAppending = false // An owner that closes must still run the calls that it has accepted.
  await log.close().finally(() => process.exit(0))
}

process.on('disconnect', () => process.exit(0))
setInterval(() => report({ type: 'connected', server: connection.info?.server_name }), 500)
follow().catch(error => fail('follower', error))
const run = isServed ? serve : write
run().catch(error => fail('writer', error))
