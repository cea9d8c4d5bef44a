import { spawn } from 'node:child_process'
import { createHash, randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { Admin, Producer, stringSerializers } from '@platformatic/kafka'
import { afterAll, afterEach, beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { followWal, openWal } from 'walrus-wal'
import { withoutChanceWarnings } from '../helpers/printed.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { type KafkaServer, startKafka } from './kafka-server.js'

let server: KafkaServer
let admin: Admin
let program: string
let topic: string
let directory: string
/** The values that the log must contain, in order, for each partition. The key of a record names its partition. */
let expected: Record<string, string[]>

const clientOptions = () => ({
  clientId: 'test',
  bootstrapBrokers: [server.address],
  timeout: 60_000,
  retries: 200,
  retryDelay: 200,
})

beforeAll(async () => {
  program = join(await compileExamples('kafka'), 'exactly-once-ingestion/kafka-ingestion.js')
  server = await startKafka()
  admin = new Admin(clientOptions())
  // The first request for a group creates the offsets topic, which can outlast the example's retries.
  await admin.findCoordinator({ keyType: 0, keys: ['test'] })
}, 240_000)
afterAll(async () => {
  await admin?.close()
  await server?.stop()
})
beforeEach(async () => {
  directory = tempDirectory('kafka-log')
  await (await openWal(directory)).close()
  topic = randomUUID()
  expected = {}
  await createTopic()
})
afterEach(() => rmSync(directory, { recursive: true }))

function createProducer(transactionalId?: string) {
  // An idempotent producer can retry without duplicating records.
  const producer = new Producer({
    ...clientOptions(),
    serializers: stringSerializers,
    idempotent: true,
    transactionalId,
  })
  onTestFinished(() => producer.close())
  return producer
}

let serial = 0
function createRecords(perPartition: number, partitions = [0, 1, 2]) {
  return partitions.flatMap(partition =>
    Array.from({ length: perPartition }, () => ({ topic, partition, key: `p${partition}`, value: `${serial++}` })),
  )
}

async function send(
  messages: ReturnType<typeof createRecords>,
  producer: Pick<ReturnType<typeof createProducer>, 'send'> = createProducer(),
) {
  await producer.send({ messages })
  for (const { key, value } of messages) expected[key] = [...(expected[key] ?? []), value]
}

/** Takes the replicas of each partition, with the leader first. */
async function createTopic(replicas = [[1], [1], [1]]) {
  const assignments = replicas.map((brokers, partition) => ({ partition, brokers }))
  const [created] = await admin.createTopics({ topics: [topic], partitions: -1, replicas: -1, assignments })
  // The controller answers before the broker knows the topic.
  await vi.waitFor(async () => expect(await producerId(0)).toBe(`${created!.id}/0`), { timeout: 60_000 })
}

async function recreateTopic() {
  await admin.deleteTopics({ topics: [topic] })
  await createTopic()
}

function startBridge() {
  const child = spawn(process.execPath, [program, server.address, topic, directory])
  onTestFinished(() => void child.kill('SIGKILL'))
  let stderr = ''
  child.stderr.on('data', chunk => {
    stderr += chunk
  })
  const exited = once(child, 'close').then(([code, signal]) => ({
    status: code ?? signal,
    stderr: withoutChanceWarnings(stderr),
  }))
  return {
    child,
    exited,
    /** Waits until the log has `count` entries. Fails if the bridge exits first. */
    async stored(count = Object.values(expected).flat().length) {
      await using follower = await followWal(directory)
      const hasEnded = () => child.exitCode !== null
      await vi.waitUntil(() => follower.lastIndex >= count || hasEnded(), { timeout: 100_000, interval: 2 })
      expect(hasEnded(), stderr).toBe(false)
    },
    async kill() {
      child.kill('SIGKILL')
      expect(await exited).toEqual({ status: 'SIGKILL', stderr: '' })
    },
  }
}

async function readLog() {
  await using wal = await openWal(directory)
  return await wal.replay().toArray()
}

/** Runs the bridge until it has stored one more record of each partition, and compares the log with what was sent. */
async function expectToCatchUp(partitions?: number[]) {
  await send(createRecords(1, partitions))
  const bridge = startBridge()
  await bridge.stored()
  await bridge.kill()
  const stored: typeof expected = {}
  for (const { key, data } of await readLog()) {
    stored[key!] ??= []
    stored[key!]!.push(data.toString())
  }
  expect(stored).toEqual(expected)
}

async function expectToFailTwice(message: string) {
  const before = await readLog()
  for (let run = 0; run < 2; run++) {
    expect(await startBridge().exited).toEqual({ status: 1, stderr: expect.stringContaining(message) })
  }
  expect(await readLog()).toEqual(before)
}

async function producerId(partition: number) {
  const { topics } = await admin.metadata({ topics: [topic], forceUpdate: true })
  return `${topics.get(topic)!.id}/${partition}`
}

it('stores each record of three partitions once and in order across 3 kills', async () => {
  const producer = createProducer()
  for (let kill = 0; kill < 3; kill++) {
    const before = Object.values(expected).flat().length
    // The partitions grow at different rates, so that their offsets interleave.
    await send([...createRecords(3000, [0]), ...createRecords(700, [1]), ...createRecords(50, [2])], producer)
    const bridge = startBridge()
    await bridge.stored(before + 1 + kill * 1000)
    await bridge.kill()
  }
  await expectToCatchUp()
})

it('omits aborted transactions, including one that was open during a kill', async () => {
  const producer = createProducer(topic)
  for (const outcome of ['abort', 'commit', 'abort', 'commit'] as const) {
    const transaction = await producer.beginTransaction()
    if (outcome === 'commit') await send(createRecords(5), transaction)
    else await transaction.send({ messages: createRecords(5) })
    await transaction[outcome]()
  }
  const open = await producer.beginTransaction()
  await open.send({ messages: createRecords(5) })
  const bridge = startBridge()
  await bridge.stored()
  await bridge.kill()
  await open.abort()
  await expectToCatchUp()
})

it('stores a topic that was re-created between runs from its start', async () => {
  await send(createRecords(10))
  await expectToCatchUp()
  await recreateTopic()
  await send(createRecords(20))
  await expectToCatchUp()
})

it('exits if the topic is re-created while it runs, and loses nothing after a restart', async () => {
  await send(createRecords(10))
  const bridge = startBridge()
  await bridge.stored()
  // When the bridge continues, its offsets are valid in the new topic.
  bridge.child.kill('SIGSTOP')
  await recreateTopic()
  await send(createRecords(20))
  bridge.child.kill('SIGCONT')
  // Either the example's check fails, or a fetch that was already sent with the old topic id.
  expect((await bridge.exited).status).toBe(1)
  await expectToCatchUp()
})

it('exits if a partition is added, and reads it from its start after a restart', async () => {
  await send(createRecords(10))
  const bridge = startBridge()
  await bridge.stored()
  await admin.createPartitions({ topics: [{ name: topic, count: 4 }] })
  expect(await bridge.exited).toEqual({ status: 1, stderr: expect.stringContaining('has new partitions') })
  await send(createRecords(10, [3]))
  await expectToCatchUp([0, 1, 2, 3])
})

it('refuses to continue if unread records were deleted, until the gap is accepted', async () => {
  await expectToCatchUp()
  await createProducer().send({ messages: createRecords(5, [1]) })
  await admin.deleteRecords({ topics: [{ name: topic, partitions: [{ partition: 1, offset: 6n }] }] })
  await expectToFailTwice('has deleted offsets 1 to 5')
  {
    await using wal = await openWal(directory)
    await wal.appendBatch([], { producer: { id: await producerId(1), sequence: 5n } })
  }
  await expectToCatchUp()
})

// An unclean leader election can shorten a partition without changing the topic id.
it('refuses to continue if a partition ends before the stored offset, or has another record there', async () => {
  {
    await using wal = await openWal(directory)
    const sink = wal.writable({ input: 'batch' })
    const producer = { id: await producerId(0), sequence: 2n }
    await once(sink.end({ entries: [{ data: Buffer.from('lost by the broker') }], producer }), 'close')
  }
  await send(createRecords(2, [0]))
  await expectToFailTwice('ends before stored offset 2')
  await send(createRecords(2, [0]))
  await expectToFailTwice('WAL_MISMATCH')
})

it('tells a tombstone from an empty value, and accepts records without a key', async () => {
  const messages = [{ key: 'a' }, { key: 'a', value: '' }, { value: 'x' }, { key: '', value: 'y' }]
  await createProducer().send({ messages: messages.map(message => ({ topic, partition: 0, ...message })) })
  const bridge = startBridge()
  await bridge.stored(4)
  await bridge.kill()
  expect((await readLog()).map(({ key, data, headers }) => [key, data.toString(), headers?.['tombstone']])).toEqual([
    ['a', '', 'true'],
    ['a', '', undefined],
    [undefined, 'x', undefined],
    ['hex:', 'y', undefined],
  ])
})

it('keeps binary, long and look-alike keys distinct', async () => {
  // Java's LongSerializer writes these.
  const numbers = Array.from({ length: 1000 }, (_, n) => Buffer.from(n.toString(16).padStart(16, '0'), 'hex'))
  const long = [125, 126, 255, 256, 5000].flatMap(length => [0x61, 0xfe, 0xff].map(byte => Buffer.alloc(length, byte)))
  const digest = createHash('sha256').update('a'.repeat(256)).digest('hex')
  const text = ['grün', '\ufffd', 'hex:0000000000000001', `sha256:${digest}`].map(key => Buffer.from(key))
  const keys = [...text, ...numbers, ...long]
  const producer = new Producer({ ...clientOptions(), idempotent: true })
  onTestFinished(() => producer.close())
  await producer.send({ messages: keys.map(key => ({ topic, partition: 0, key, value: key })) })
  const bridge = startBridge()
  await bridge.stored(keys.length)
  await bridge.kill()
  const stored = (await readLog()).map(({ key }) => key)
  expect(new Set(stored).size).toBe(keys.length)
  expect(stored).toEqual(expect.arrayContaining(['grün', 'a'.repeat(255), 'hex:00000000000003e7', `sha256:${digest}`]))
})

it('exits at a leader election, and continues after a restart only if the new leader has the stored records', async () => {
  const leader = await server.addBroker()
  const sendCopies = (count: number) =>
    createProducer().send({ messages: Array(count).fill({ topic, partition: 0, value: 'always the same' }) })
  const partition = async () =>
    (await admin.metadata({ topics: [topic], forceUpdate: true })).topics.get(topic)!.partitions[0]!
  topic = randomUUID()
  await createTopic([[2, 1]])
  await sendCopies(5)
  const bridge = startBridge()
  await bridge.stored(5)
  const beforeElection = join(directory, '..', `${topic}-backup`)
  onTestFinished(() => rmSync(beforeElection, { recursive: true, force: true }))
  await vi.waitUntil(async () => (await partition()).isr.length === 2, { timeout: 60_000 })
  cpSync(directory, beforeElection, { recursive: true })

  // The follower leaves the in-sync set without offsets 5 to 9, is elected, and gives them to new records.
  leader.cutOffFollowers()
  await sendCopies(5)
  await bridge.stored(10)
  // Otherwise the bridge could fail on a fetch past the new leader's end.
  bridge.child.kill('SIGSTOP')
  leader.shutDown()
  await vi.waitFor(async () => expect((await partition()).leader).toBe(1), { timeout: 60_000 })
  await sendCopies(10)
  bridge.child.kill('SIGCONT')
  expect(await bridge.exited).toEqual({ status: 1, stderr: expect.stringContaining('new leader') })
  expect(await readLog()).toHaveLength(10)
  await expectToFailTwice('WAL_MISMATCH')

  // For a log that ends at offset 4, the election lost nothing.
  rmSync(directory, { recursive: true })
  cpSync(beforeElection, directory, { recursive: true })
  await (await openWal(directory)).close()
  const restarted = startBridge()
  await restarted.stored(15)
  await restarted.kill()
  expect(await readLog()).toHaveLength(15)
})
