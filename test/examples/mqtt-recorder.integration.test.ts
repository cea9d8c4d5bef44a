// Runs the MQTT recorder against a real Mosquitto, and compares its answers with the readings that were published.
import { once } from 'node:events'
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { followWal } from 'walrus-wal'
import { freePort } from '../helpers/jetstream/server.js'
import { range } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'
import { programDirectory, startProgram } from '../helpers/program.js'
import { replaceOnce } from '../helpers/replace.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { connect, startBroker } from './mosquitto-server.js'

requireTools('mosquitto')

type Edit = [from: string, to: string]
type Row = { day: string; count: number; mean: number }

const until = (condition: () => unknown) => vi.waitUntil(condition, { timeout: 60_000, interval: 2 })

const TEST_SETTINGS: Edit[] = [
  ['64 * 1024 * 1024', '256 * 1024'],
  ['RECONNECT_DELAY_MS = 500', 'RECONNECT_DELAY_MS = 20'],
  ['MAX_CONCURRENT_APPENDS = 256', 'MAX_CONCURRENT_APPENDS = 16'],
  ['delivery.acknowledge();', "{ delivery.acknowledge(); console.log('handled', String(delivery.payload)) }"],
  ['await pipeline([record]', "if (wal.status === 'paused') console.log('waiting'); await pipeline([record]"],
]

/** Another writer fills the log behind a second hold, with readings that the view ignores. A line on stdin frees it. */
const FULL_LOG: Edit[] = [
  ['const day = dayOf(reading);', "if (reading.sensor === 'filler') return totals; const day = dayOf(reading);"],
  [
    'server.listen(',
    `const blocker = wal.consumer('blocker')
     const filler = { sensor: 'filler', bootId: 'x'.repeat(4000), counter: 0, time: '1970-01-01T00:00:00Z', celsius: 0 }
     const paused = once(wal, 'pause')
     const fill = () => pipeline([filler], wal.writable({ uniqueBy: () => crypto.randomUUID(), timeOf: () => fillerTime++ }))
     let fillerTime = wal.lastIndex
     while (wal.status !== 'paused') await Promise.race([fill(), paused])
     process.stdin.unref().once('data', () => blocker.close())
     server.listen(`,
  ],
]

let example: string
beforeAll(async () => {
  example = readFileSync(join(await compileExamples('mqtt-recorder'), 'integrations/mqtt-recorder.js'), 'utf8')
})

/** Three sensors take turns, and each restarts its counter after 50 readings. A day has 144 readings. */
function reading(n: number) {
  return {
    sensor: `sensor-${n % 3}`,
    bootId: `boot-${Math.floor(n / 150)}`,
    counter: Math.floor((n % 150) / 3),
    time: new Date(n * 600_000).toISOString(),
    celsius: (n * n) % 97,
  }
}

const messageOf = (n: number) => JSON.stringify(reading(n))

/** Delays every seventh reading to the end, and then repeats every fifth. */
function disorder(numbers: number[]): number[] {
  const isLate = (n: number) => n % 7 === 0
  return [...numbers.filter(n => !isLate(n)), ...numbers.filter(isLate), ...numbers.filter(n => n % 5 === 0)]
}

function expectedRows(numbers: number[]): Row[] {
  const readings = numbers.map(reading)
  const days = new Set(readings.map(({ time }) => time.slice(0, 10)))
  return Array.from(days, day => {
    const values = readings.filter(({ time }) => time.startsWith(day)).map(({ celsius }) => celsius)
    return { day, count: values.length, mean: values.reduce((a, b) => a + b) / values.length }
  })
}

async function payloadsIn(log: string): Promise<Buffer[]> {
  await using follower = await followWal(log)
  const entries = await follower.replay({ from: follower.firstIndex }).toArray()
  return entries.map(({ data }) => Buffer.from(data))
}

async function startProxy(brokerPort: number) {
  let newest: Socket | undefined
  const server = createServer({ noDelay: true }, socket => {
    newest = socket
    pipeline(socket, createConnection({ port: brokerPort, host: '127.0.0.1', noDelay: true }), socket, () => {})
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  return { url: `mqtt://127.0.0.1:${(server.address() as AddressInfo).port}`, cut: () => newest?.resetAndDestroy() }
}

/** Starts a broker and a publisher. The recorders that `start()` runs share one directory. */
async function setUp() {
  const cwd = programDirectory()
  const brokerPort = await freePort()
  let broker = await startBroker(cwd, brokerPort)
  const proxy = await startProxy(brokerPort)
  const publisher = connect(`mqtt://127.0.0.1:${brokerPort}`)
  await until(() => publisher.connected)

  async function publish(messages: (string | Buffer)[], options: { retain?: boolean; qos?: 0 | 2 } = {}) {
    for (const message of messages) await publisher.publishAsync('readings', message, { qos: 1, ...options })
  }

  async function restartBroker(signal: NodeJS.Signals) {
    await broker.stop(signal)
    await until(() => !publisher.connected)
    broker = await startBroker(cwd, brokerPort)
    await until(() => publisher.connected)
  }

  async function start(...edits: Edit[]) {
    const code = [...TEST_SETTINGS, ...edits].reduce((text, [from, to]) => replaceOnce(text, from, to), example)
    writeFileSync(join(cwd, 'main.mjs'), code)
    const httpPort = await freePort()
    const program = startProgram(cwd, 'main.mjs', proxy.url, 'data', String(httpPort))

    const count = (text: string) => program.stdout.split(text).length - 1
    const printed = (text: string, times = 1) =>
      until(() => {
        expect(program.child.exitCode, program.stderr).toBe(null)
        return count(text) >= times
      })

    /** Queries the view once the recorder has reached a marker, which is published behind everything else. */
    async function finalRows(): Promise<Row[]> {
      await publish(['marker'])
      await printed('handled marker')
      const response = await fetch(`http://127.0.0.1:${httpPort}`)
      return (await response.json()) as Row[]
    }

    async function stop() {
      program.child.kill('SIGTERM')
      expect(await program.ended, program.stderr).toBe(0)
    }

    return Object.assign(program, { count, printed, finalRows, stop })
  }

  async function startSubscribed(...edits: Edit[]) {
    const recorder = await start(...edits)
    await recorder.printed('subscribed')
    return recorder
  }

  const stopBroker = () => broker.stop()
  const [log, rejected] = [join(cwd, 'data/log'), join(cwd, 'data/rejected')]
  return { log, rejected, cut: proxy.cut, publish, restartBroker, stopBroker, start, startSubscribed }
}

// Twenty starts can exceed the default timeout on a loaded machine. A recorder that stalls still fails in until().
it('counts each reading once through 15 kills, cut connections, stops and restarts of the broker', async () => {
  const [ROUNDS, READINGS_PER_ROUND] = [18, 120]
  const { log, cut, publish, restartBroker, start, startSubscribed } = await setUp()
  await (await startSubscribed()).stop()

  for (const round of range(1, ROUNDS)) {
    // The backlog keeps the recorder busy when each fault comes.
    const last = round * READINGS_PER_ROUND
    await publish(disorder(range(last - READINGS_PER_ROUND + 1, last)).map(messageOf))
    const recorder = await start()
    await recorder.printed('handled', 10 + round)
    if (round % 5 === 0) await restartBroker('SIGTERM')
    else cut()
    await recorder.printed('handled', 90 + round)
    if (round % 6 === 0) await recorder.stop()
    else expect(await recorder.kill()).toBe('SIGKILL')
    expect(recorder.stderr).not.toContain('lost our queue')
  }

  const recorder = await start()
  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, ROUNDS * READINGS_PER_ROUND)))
  await recorder.stop()
  await using follower = await followWal(log)
  expect(follower.firstIndex).toBeGreaterThan(1)
}, 600_000)

it('rejects the readings whose ids collide, and keeps them', async () => {
  const { rejected, publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed(['[sensor, bootId, counter]', '[sensor, counter]'])
  await publish(range(1, 160).map(messageOf))

  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, 150)))
  const kept = (await payloadsIn(rejected)).map(String)
  expect(new Set(kept)).toEqual(new Set([...range(151, 160).map(messageOf), 'marker']))
})

it('acknowledges nothing while the log is full, can stop then, and continues once there is space', async () => {
  const { cut, publish, start, startSubscribed } = await setUp()
  const stopped = await startSubscribed(...FULL_LOG)
  await publish(range(1, 50).map(messageOf))
  await stopped.printed('waiting')
  await stopped.stop()

  const recorder = await start(...FULL_LOG)
  await recorder.printed('waiting')
  cut()
  recorder.child.stdin.write('\n')
  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, 50)))
})

it('exits without acknowledging a message whose append has failed', async () => {
  const { publish, start, startSubscribed } = await setUp()
  const failAppends = "wal.writable = () => { throw new WalError('WAL_FAILED', 'The disk broke.') }; server.listen("
  const failing = await startSubscribed(['server.listen(', failAppends])
  await publish([messageOf(1)])
  await until(() => failing.child.exitCode !== null || failing.count('handled') > 0)
  expect(failing.count('handled')).toBe(0)
  expect(await failing.ended).toBe(1)

  expect(await (await start()).finalRows()).toEqual(expectedRows([1]))
})

it('keeps the order of the messages that wait for space', async () => {
  const { log, publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed(...FULL_LOG)
  const messages = range(1, 50).map(messageOf)
  await publish(messages)
  await recorder.printed('waiting', 16)
  recorder.child.stdin.write('\n')
  await recorder.finalRows()
  await recorder.stop()

  expect((await payloadsIn(log)).map(String).slice(-50)).toEqual(messages)
})

it('shares commits in a backlog, and acknowledges in order although a repeat is ready first', async () => {
  const { publish, start, startSubscribed } = await setUp()
  await (await startSubscribed()).stop()
  const messages = range(1, 300).flatMap(n => [messageOf(n), messageOf(1)])
  await publish(messages)
  const recorder = await start(['server.listen(', "wal.on('commit', () => console.log('commit')); server.listen("])

  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, 300)))
  expect(recorder.stdout.match(/(?<=handled ).*/g)).toEqual([...messages, 'marker'])
  expect(recorder.count('commit')).toBeLessThan(200)
})

it('exits without losing the message if the client would acknowledge it early', async () => {
  const { publish, startSubscribed } = await setUp()
  const faulty = await startSubscribed(['readNext(ACKNOWLEDGE_LATER)', 'readNext()'])
  await publish([messageOf(1)])
  expect(await faulty.ended).toBe(1)
  expect(faulty.stderr).toContain('acknowledges unstored messages')

  const recorder = await startSubscribed()
  expect(await recorder.finalRows()).toEqual(expectedRows([1]))
  expect(recorder.stdout).toContain(`handled ${messageOf(1)}`)
})

it('stores messages that were published with QoS 0 or 2, but refuses to receive with QoS 2', async () => {
  const { publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed()
  await publish([messageOf(1)], { qos: 0 })
  await publish([messageOf(2)], { qos: 2 })
  expect(await recorder.finalRows()).toEqual(expectedRows([1, 2]))
  await recorder.stop()

  const faulty = await startSubscribed(['qos: 1, rh', 'qos: 2, rh'])
  await publish([messageOf(3)], { qos: 2 })
  expect(await faulty.ended).toBe(1)
  expect(faulty.stderr).toContain('Subscribe with QoS 1')
})

it('reports invalid messages, and keeps their bytes', async () => {
  const { rejected, publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed()
  const changed = (fields: object) => JSON.stringify({ ...reading(1), ...fields })
  const notUtf8 = Buffer.from(changed({ sensor: 'é' }), 'latin1')
  const keyTooLong = changed({ sensor: 'x'.repeat(300) })
  const invalid = ['', '{', 'null', changed({ celsius: 'warm' }), notUtf8, keyTooLong]
  await publish([...invalid, messageOf(1)])

  expect(await recorder.finalRows()).toEqual(expectedRows([1]))
  await recorder.stop()
  expect(recorder.stderr.match(/message rejected/g)).toHaveLength([...invalid, 'marker'].length)
  const kept = await payloadsIn(rejected)
  expect(kept).toEqual(expect.arrayContaining(invalid.map(message => Buffer.from(message))))
})

it('rejects a message for which idOf() or timeOf() throws, and keeps recording', async () => {
  const { publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed(
    ['z.iso.datetime()', 'z.iso.datetime().nullable()'],
    ['[sensor, bootId, counter]', '[decodeURIComponent(sensor), bootId, counter]'],
  )
  const invalid = [{ time: null }, { sensor: '%' }].map(fields => JSON.stringify({ ...reading(1), ...fields }))
  await publish([...invalid, messageOf(2)])

  expect(await recorder.finalRows()).toEqual(expectedRows([2]))
  await recorder.stop()
  expect(recorder.stderr.match(/message rejected/g)).toHaveLength([...invalid, 'marker'].length)
})

it('stores a backlog that a faulty schema has rejected, once it is retried', async () => {
  const { rejected, publish, startSubscribed } = await setUp()
  const faulty = await startSubscribed(['z.number()', 'z.number().transform(value => calibrate(value))'])
  await publish(range(1, 50).map(messageOf))
  expect(await faulty.finalRows()).toEqual([])
  await faulty.stop()

  const retry = `${rejected}-retry`
  renameSync(rejected, retry)
  const recorder = await startSubscribed(['logToRetry]', `logToRetry = ${JSON.stringify(retry)}]`])
  expect((await payloadsIn(rejected)).map(String)).toContain('marker')
  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, 50)))
  expect(await payloadsIn(retry)).toEqual([])
})

it('deletes the oldest rejected messages with a report, and keeps recording', async () => {
  const { rejected, publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed(['16 * 1024 * 1024', '256 * 1024'])
  await publish(range(1, 80).flatMap(n => ['x'.repeat(8000), messageOf(n)]))

  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, 80)))
  await recorder.stop()
  expect(recorder.stderr).toContain('rejected log is full')
  expect((await payloadsIn(rejected)).length).toBeLessThan(40)
})

it('rotates once for a new day, although late readings follow', async () => {
  const { publish, startSubscribed } = await setUp()
  const printRotations = "wal.on('rotate', ({ sealed }) => console.log('sealed at', sealed.lastIndex)); server.listen("
  const recorder = await startSubscribed(['server.listen(', printRotations])
  await publish([140, 141, 144, 142, 145, 143, 288].map(messageOf))

  await recorder.finalRows()
  expect(recorder.stdout.match(/sealed at \d+/g)).toEqual(['sealed at 2', 'sealed at 6'])
})

it('does not count a retained or repeated reading again after the log has deleted it', async () => {
  const { log, cut, publish, startSubscribed } = await setUp()
  const recorder = await startSubscribed(['z.object(', 'z.looseObject('])
  await publish([messageOf(1)], { retain: true })
  await publish(range(2, 60).map(n => JSON.stringify({ ...reading(n), padding: 'x'.repeat(8000) })))
  await recorder.printed('handled', 60)
  await using follower = await followWal(log)
  expect(follower.firstIndex).toBeGreaterThan(1)

  cut()
  await recorder.printed('subscribed', 2)
  await publish([messageOf(2)])
  expect(await recorder.finalRows()).toEqual(expectedRows(range(1, 60)))
})

it('warns and subscribes again if the broker has lost the session, and stops during an outage', async () => {
  const { publish, restartBroker, stopBroker, startSubscribed } = await setUp()
  const recorder = await startSubscribed()
  await publish([messageOf(1)])
  await recorder.printed('handled')

  await restartBroker('SIGKILL')
  await recorder.printed('subscribed', 2)
  await publish([messageOf(2)])
  expect(await recorder.finalRows()).toEqual(expectedRows([1, 2]))

  await stopBroker()
  await recorder.stop()
  expect(recorder.stderr).toContain('the broker has lost our queue')
})

/** What a broker does with a packet. It gets CONNECT first, and then SUBSCRIBE. */
type Reply = (socket: Socket, packet: Buffer) => void
const hangUp: Reply = socket => socket.end()
const reset: Reply = socket => socket.resetAndDestroy()
const acceptConnection: Reply = socket => socket.write(Buffer.from([0x20, 3, 0, 0, 0]))
const refuseSubscription: Reply = (socket, packet) =>
  socket.write(Buffer.from([0x90, 4, ...packet.subarray(2, 4), 0, 0x87]))

it.for<[string, Reply[], RegExp]>([
  ['closes it without an answer', [hangUp], /supports MQTT 5/],
  ['closes it during the subscription', [acceptConnection, hangUp], /^the broker has closed .*CLIENT_ID/],
  ['resets it during the subscription', [acceptConnection, reset], /^connection failed: .*ECONNRESET/],
  ['refuses the subscription', [acceptConnection, refuseSubscription], /^subscription failed: .*Not authorized/],
])('reports each connection whose broker %s', async ([, replies, report]) => {
  const broker = createServer(socket => {
    const remaining = [...replies]
    socket.on('error', () => {}).on('data', (packet: Buffer) => remaining.shift()?.(socket, packet))
  })
  await once(broker.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void broker.close())
  const cwd = programDirectory()
  writeFileSync(join(cwd, 'main.mjs'), example)
  const url = `mqtt://127.0.0.1:${(broker.address() as AddressInfo).port}`
  const recorder = startProgram(cwd, 'main.mjs', url, 'data', '0')

  const reports = () => recorder.stderr.match(/^(the broker|connection|subscription) .*\n/gm) ?? []
  await until(() => reports().length >= 2)
  await recorder.kill()
  for (const line of reports()) expect(line).toMatch(report)
})
