// A host of the drill: the recorder on the built package. It reads its feed from stdin, and reports to its parent.
import { pipeline } from 'node:stream/promises'
import { connect } from '@nats-io/transport-node'
import { first, lastValueFrom, retry, tap } from 'rxjs'
import { json, openWal } from 'walrus-wal'
import { followJetStreamWal, openJetStreamWal } from 'walrus-wal/jetstream'
import { scanLog } from 'walrus-wal/rxjs'

const { directory, name, servers, retainedBytes, ballastBytes, bug } = JSON.parse(process.argv[2])

const warn = (_fields, text) => process.send({ type: 'warning', text })
const logger = { debug() {}, info() {}, warn, error: warn }
const dayOf = reading => reading.time.slice(0, 'YYYY-MM-DD'.length)

const view = {
  initial: () => ({ days: new Map(), chain: 0, ballast: new Uint8Array(ballastBytes) }),
  evolve(state, reading) {
    const { count, sum } = state.days.get(dayOf(reading)) ?? { count: 0, sum: 0 }
    state.days.set(dayOf(reading), { count: count + 1, sum: sum + reading.tenths })
    state.chain = (state.chain * 31 + reading.tenths) % 1_000_000_007
    return state
  },
  saveIntervalMs: 100,
}

function report(type) {
  return ({ days, chain, ballast }) => process.send({ type, days: [...days], chain, ballastBytes: ballast.length })
}

let isClosing = false

function fail({ code, fenced, message }) {
  if (isClosing) return // Closing ends the import and the queries with an error.
  process.send({ type: 'failed', code, fenced, message }, () => process.exit(1))
}

async function open() {
  const retention = { maxBytes: retainedBytes, holdForConsumers: ['daily'] }
  const options = { encoding: json(), retention, highWaterMark: 16 * 1024, logger }
  if (directory !== undefined) return openWal(directory, options)

  const failover = { pingInterval: 1000, timeout: 2000, maxReconnectAttempts: -1, waitOnFirstConnect: true }
  const connection = await connect({ servers, ...failover })
  if (bug === 'keeps old snapshots') ignoreSnapshotPurges(connection)
  keepWarm(connection).catch(fail)
  return openJetStreamWal(connection, name, { ...options, durability: 'disk', maxBytes: 16 * retainedBytes })
}

async function keepWarm(connection) {
  const follower = await followJetStreamWal(connection, name, { encoding: json(), waitForLog: true, logger })
  await lastValueFrom(scanLog(follower, 'daily', view).pipe(retry({ delay: 1000 }), tap(report('warm'))))
}

function ignoreSnapshotPurges(connection) {
  const request = connection.request.bind(connection)
  connection.request = (subject, body, options) =>
    request(subject, subject.includes('PURGE.KV_WALS_') ? '{"filter":"nothing"}' : body, options)
}

function close(wal) {
  isClosing = true
  wal.close().finally(() => process.exit(0))
}

async function record() {
  const wal = await open()
  const states = scanLog(wal, 'daily', view)
  wal.on('commit', ({ lastIndex }) => process.send({ type: 'acknowledged', firstIndex: wal.firstIndex, lastIndex }))
  process.on('message', ({ type, path }) => {
    if (type === 'query') states.pipe(first()).subscribe({ next: report('answer'), error: fail })
    if (type === 'backup') wal.backup(path).then(backup => process.send({ type, backup }), fail)
    if (type === 'close') close(wal)
  })
  process.send({ type: 'opened' })

  const producer = { id: bug === 'changes its producer id' ? `readings-${process.pid}` : 'readings' }
  const sink = wal.writable({ input: 'lines', rotateBy: dayOf, producer })
  await Promise.all([pipeline(process.stdin, sink), lastValueFrom(states.pipe(tap(report('state'))))])
}

process.on('disconnect', () => process.exit(0))
await record().catch(fail)
