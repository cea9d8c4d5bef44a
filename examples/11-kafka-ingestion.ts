// Copies a Kafka topic into a log. Kill it at any point and start it again: each record is stored exactly once.
// @platformatic/kafka needs Node.js 22.22 or later.
import { randomUUID } from 'node:crypto'
import { pipeline } from 'node:stream/promises'
import { Consumer, ListOffsetTimestamps } from '@platformatic/kafka'
import { openWal } from 'walrus-wal'

const [broker = 'localhost:9092', topic = 'orders', directory = topic] = process.argv.slice(2)
await using wal = await openWal(directory)
// The log holds the offsets. A new group for each run gets all partitions without waiting for a killed member.
const consumer = new Consumer({ clientId: 'walrus', groupId: `walrus-${randomUUID()}`, bootstrapBrokers: [broker] })

// Offsets count per partition, and start over in a re-created topic, which has a new id.
const { id: topicId, partitionsCount } = (await consumer.metadata({ topics: [topic] })).topics.get(topic)!
const producerId = (partition: number) => `${topicId}/${partition}`
const listOffsets = async (timestamp: bigint) =>
  (await consumer.listOffsets({ topics: [topic], timestamp })).get(topic)!

const ends = await listOffsets(ListOffsetTimestamps.LATEST)
const offsets = []
for (const [partition, first] of (await listOffsets(ListOffsetTimestamps.EARLIEST)).entries()) {
  const id = producerId(partition)
  const last = await wal.lastSequence(id)
  if (last !== undefined && ends[partition]! <= last) throw new Error(`${id} ends before stored offset ${last}`)
  if (last !== undefined && first > last + 1n)
    throw new Error(`${id} has deleted offsets ${last + 1n} to ${first - 1n}`)
  // Resume at the stored offset, not after it, so that the log can verify that it is still the same record.
  offsets.push({ topic, partition, offset: last === undefined || last < first ? first : last })
}

// By default, the client jumps to the end of a partition if its offset is out of range.
const records = await consumer.consume({
  topics: [topic],
  mode: 'manual',
  offsets,
  fallbackMode: 'fail',
  autocommit: false,
})
// It would also skip records of a re-created topic or a new partition. A restart reads those from their start.
consumer.on('client:metadata', ({ topics }) => {
  const now = topics.get(topic)
  if (now && (now.id !== topicId || now.partitionsCount !== partitionsCount)) {
    records.destroy(new Error(`${topic} was re-created or has new partitions`))
  }
})

// One chunk is exactly one offset. Never group records by size or timing: a restart would form other groups.
async function* toChunks() {
  for await (const { partition, offset, key, value } of records) {
    const payload = value ? { data: value } : { data: Buffer.alloc(0), headers: { tombstone: 'true' } }
    const entry = { key: key?.toString() || undefined, ...payload }
    yield { entries: [entry], producer: { id: producerId(partition), sequence: offset } }
  }
}
await pipeline(records, toChunks, wal.writable({ input: 'batch' }))
