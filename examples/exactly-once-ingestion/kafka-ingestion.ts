// Copies a Kafka topic into a log. Kill it at any point and start it again: each record is stored exactly once.
// Run it under a supervisor that restarts it, because it exits on purpose whenever a partition gets a new leader.
// @platformatic/kafka needs Node.js 22.22 or later.
import { isUtf8 } from 'node:buffer'
import { createHash, randomUUID } from 'node:crypto'
import { pipeline } from 'node:stream/promises'
import { Consumer, ListOffsetTimestamps } from '@platformatic/kafka'
import { openWal } from 'walrus-wal'

const [broker = 'localhost:9092', topic = 'orders', directory = topic] = process.argv.slice(2)
await using wal = await openWal(directory)
// The log holds the offsets. A new group for each start gets all partitions without waiting for a killed member.
const consumer = new Consumer({ clientId: 'walrus', groupId: `walrus-${randomUUID()}`, bootstrapBrokers: [broker] })

// Offsets count per partition, and start over in a re-created topic, which has a new id.
const metadata = await consumer.metadata({ topics: [topic] })
const { id: topicId, partitions } = metadata.topics.get(topic)!
const producerId = (partition: number) => `${topicId}/${partition}`

async function listOffsets(timestamp: bigint): Promise<bigint[]> {
  const offsetsByTopic = await consumer.listOffsets({ topics: [topic], timestamp })
  return offsetsByTopic.get(topic)!
}

/** Checks that the partition still continues what the log has stored, and returns the offset to read from. */
async function resumeOffset(partition: number, first: bigint, end: bigint): Promise<bigint> {
  const id = producerId(partition)
  const last = await wal.lastSequence(id)
  if (last === undefined) return first

  if (end <= last) throw new Error(`${id} ends before stored offset ${last}`)
  if (first > last + 1n) throw new Error(`${id} has deleted offsets ${last + 1n} to ${first - 1n}`)

  // Resume at the stored offset, not after it, so that the log can verify that it is still the same record.
  return last < first ? first : last
}

const ends = await listOffsets(ListOffsetTimestamps.LATEST)
const firsts = await listOffsets(ListOffsetTimestamps.EARLIEST)
const offsets = []
for (const [partition, first] of firsts.entries()) {
  const offset = await resumeOffset(partition, first, ends[partition]!)
  offsets.push({ topic, partition, offset })
}

// By default, the client jumps to the end of a partition if its offset is out of range.
const records = await consumer.consume({
  topics: [topic],
  mode: 'manual',
  offsets,
  fallbackMode: 'fail',
  autocommit: false,
})

// It would also skip records of a re-created topic, of a new partition, and of a new leader that has reused offsets.
// Exit in each case, so that a restart repeats the checks above.
const epochs = partitions.map(({ leaderEpoch }) => leaderEpoch)
const changed = () => new Error(`${topic} was re-created, has new partitions or has a new leader. Start again.`)
consumer.on('client:metadata', ({ topics }) => {
  const now = topics.get(topic)
  if (!now) return

  const hasNewEpoch = now.partitions.some(({ leaderEpoch }, n) => leaderEpoch !== epochs[n])
  if (now.id !== topicId || hasNewEpoch) records.destroy(changed())
})

/** A log key is 1 to 255 bytes of text. Other Kafka keys get a prefix, so that no two become the same. */
function toKey(key: Buffer): string {
  const text = key.toString()
  const isPrintable = isUtf8(key) && !/\p{Cc}/u.test(text)
  const fits = key.length >= 1 && key.length <= 255
  const looksPrefixed = text.startsWith('hex:') || text.startsWith('sha256:')
  if (isPrintable && fits && !looksPrefixed) return text

  if (key.length <= 125) return `hex:${key.toString('hex')}`
  return `sha256:${createHash('sha256').update(key).digest('hex')}`
}

// One chunk is exactly one offset. Never group records by size or timing: a restart would form other groups.
async function* toChunks() {
  for await (const { partition, offset, leaderEpoch, key, value } of records) {
    // A new leader's records can arrive before its metadata.
    if (leaderEpoch > epochs[partition]!) throw changed()

    // With the epoch, a restart detects a replaced record even if it has the same key and value.
    const headers: Record<string, string> = { leaderEpoch: String(leaderEpoch) }
    if (!value) headers['tombstone'] = 'true'

    const entry = { key: key && toKey(key), data: value ?? Buffer.alloc(0), headers }
    yield { entries: [entry], producer: { id: producerId(partition), sequence: offset } }
  }
}

await pipeline(records, toChunks, wal.writable({ input: 'batch' }))
