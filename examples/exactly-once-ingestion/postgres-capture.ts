// Change data capture from PostgreSQL. Kill it at any point and start it again: each transaction is stored exactly
// once, as one atomic batch. postgres-capture.md describes the server setup, and the changes that PostgreSQL does not send.
import pg from 'pg'
import { LogicalReplicationService, type Pgoutput, PgoutputPlugin } from 'pg-logical-replication'
import { json, openWal } from 'walrus-wal'

const SLOT = 'walrus'
const PUBLICATION = 'walrus'

type Row = Record<string, string | null>
export interface Change {
  operation: 'insert' | 'update' | 'delete' | 'truncate'
  table: string
  /** The old primary key if it changed or was deleted. With REPLICA IDENTITY FULL, the entire old row. */
  before?: Row
  /** An update omits large (TOASTed) values that did not change. */
  after?: Row
}

/** Keeps values in PostgreSQL's text format. The default parsers would drop the microseconds of a timestamp. */
class TextPlugin extends PgoutputPlugin {
  /** Messages that were received but not yet handled. The service queues them, and heartbeats bypass that queue. */
  unhandled = 0

  override parse(buffer: Buffer): Pgoutput.Message {
    this.unhandled++
    const message = super.parse(buffer)
    if (message.tag === 'relation') {
      for (const column of message.columns) column.parser = text => text
    }
    return message
  }

  override async start(client: pg.Client, slot: string, lsn: string): Promise<unknown> {
    // This is a second connection, and a failover may have sent it to another server than the one that was checked.
    const server = await identify(client)
    if (server.id !== id) throw new Error('The server changed during startup. Start again.')

    // If the publication did not exist when a row changed, PostgreSQL 18 only warns, and omits the row.
    client.on('notice', ({ code, message }) => {
      if (code === '55000') service.emit('error', mismatch(`the server omits changes (${message})`))
    })
    await client.query('SET client_min_messages = warning')
    return super.start(client, slot, lsn)
  }
}

function toChanges(message: Pgoutput.Message): Change[] {
  const tableName = ({ schema, name }: Pgoutput.MessageRelation) => `${schema}.${name}`
  if (message.tag === 'truncate') {
    return message.relations.map(relation => ({ operation: 'truncate', table: tableName(relation) }))
  }
  if (message.tag !== 'insert' && message.tag !== 'update' && message.tag !== 'delete') return []

  const change: Change = { operation: message.tag, table: tableName(message.relation) }
  if (message.tag !== 'insert') change.before = message.old ?? message.key ?? undefined
  if (message.tag !== 'delete') change.after = message.new
  return [change]
}

// A log sequence number (LSN) is a 64-bit position in PostgreSQL's own WAL, written like 16/B374D848.
function parseLsn(lsn: string): bigint {
  const [high, low] = lsn.split('/')
  return (BigInt(`0x${high}`) << 32n) + BigInt(`0x${low}`)
}

function formatLsn(lsn: bigint): string {
  const high = lsn >> 32n
  const low = lsn & 0xffff_ffffn
  return `${high.toString(16)}/${low.toString(16)}`
}

/** LSNs are comparable only within one timeline of one cluster, so the producer id names both. */
const producerId = (system: string, timeline: string) => `postgres/${system}/${timeline}`

async function identify(client: pg.Client) {
  const { rows } = await client.query('IDENTIFY_SYSTEM')
  const { systemid, timeline, xlogpos } = rows[0]
  return { id: producerId(systemid, timeline), systemid, timeline, endLsn: parseLsn(xlogpos) }
}

/**
 * Returns the server's identity, the end of its WAL, the last LSN that the slot will not send again, and the LSN at
 * which the server left each of its earlier timelines.
 */
async function inspectServer(connectionString: string) {
  const client = new pg.Client({ connectionString, replication: 'database' } as pg.ClientConfig)
  await client.connect()
  try {
    const slots = await client.query(`SELECT * FROM pg_replication_slots WHERE slot_name = '${SLOT}'`)
    const slot = slots.rows[0]
    if (!slot) throw new Error(`Replication slot "${SLOT}" does not exist. See postgres-capture.md.`)
    if (slot.active) throw new Error(`Replication slot "${SLOT}" is in use by server process ${slot.active_pid}.`)

    const { rowCount } = await client.query(`SELECT FROM pg_publication WHERE pubname = '${PUBLICATION}'`)
    if (!rowCount) throw new Error(`Publication "${PUBLICATION}" does not exist. See postgres-capture.md.`)

    // By default, the server names each row's partition, so a reader that selects by table would miss the row.
    const partitions = await client.query(`
      SELECT FROM pg_publication JOIN pg_publication_tables USING (pubname)
        JOIN pg_namespace ON nspname = schemaname
        JOIN pg_class ON relnamespace = pg_namespace.oid AND relname = tablename
      WHERE pubname = '${PUBLICATION}' AND relispartition AND NOT pubviaroot`)
    if (partitions.rowCount) {
      const remedy = `ALTER PUBLICATION ${pg.escapeIdentifier(PUBLICATION)} SET (publish_via_partition_root = true)`
      throw new Error(`The server would name partitions instead of their tables. For later changes, run: ${remedy}`)
    }

    const { id, systemid, timeline, endLsn } = await identify(client)
    const forks = new Map<string, bigint>()
    if (timeline > 1) {
      // Each line of the history names an earlier timeline and the LSN at which it ended.
      const { rows } = await client.query(`TIMELINE_HISTORY ${timeline}`)
      const history: string = rows[0].content
      for (const [, parent, lsn] of history.matchAll(/^(\d+)\t(\S+)/gm)) {
        forks.set(producerId(systemid, parent!), parseLsn(lsn!))
      }
    }

    return { id, endLsn, slotLsn: parseLsn(slot.confirmed_flush_lsn) - 1n, forks }
  } finally {
    await client.end()
  }
}

function mismatch(problem: string): Error {
  return new Error(
    `The log does not match the database: ${problem}. See "When the capture refuses" in postgres-capture.md.`,
  )
}

const [connectionString, directory] = process.argv.slice(2)
if (!connectionString || !directory) {
  console.error('Usage: node postgres-capture.js <connection string> <log directory>')
  process.exit(2)
}

await using wal = await openWal(directory, { encoding: json<Change>() })
const { id, endLsn, slotLsn, forks } = await inspectServer(connectionString)

// After a switchover, the log continues on the new timeline if it has nothing that the old one wrote after the fork.
const producers = await wal.producers()
const earlier = producers.filter(producer => producer.id !== id)
for (const { id: other, sequence } of earlier) {
  const fork = forks.get(other)
  if (fork === undefined) throw mismatch(`it was captured from ${other}, but the server is ${id}`)
  // A sequence is the start of a commit record, so a record at the fork is already on the abandoned branch.
  if (sequence >= fork)
    throw mismatch(`it ends at LSN ${formatLsn(sequence)}, but ${id} forked from ${other} at ${formatLsn(fork)}`)
}

// The log must end between the slot's position and the end of the server's WAL. A new log starts at the slot.
const storedLsn = (await wal.lastSequence(id)) ?? earlier[0]?.sequence ?? slotLsn
const logEnd = `it ends at LSN ${formatLsn(storedLsn)}`
if (storedLsn >= endLsn) throw mismatch(`${logEnd}, but the server's WAL ends at ${formatLsn(endLsn)}`)
if (storedLsn < slotLsn)
  throw mismatch(`${logEnd}, but the slot is at ${formatLsn(slotLsn)}, so changes may be missing`)

// Binds the log to this timeline and position before the first change arrives.
await wal.appendBatch([], { producer: { id, sequence: storedLsn } })
for (const producer of earlier) await wal.deleteProducer(producer.id)

// A restored file system snapshot keeps its timeline. So if the slot is behind the last stored transaction, the server
// must send that same transaction again. Until then nothing is acknowledged, so that a restart repeats the check.
let expected: { lsn: bigint; time: string | undefined } | undefined
if (wal.lastIndex >= wal.firstIndex) {
  const { headers } = await wal.get(wal.lastIndex)
  if (headers !== undefined) {
    const lsn = parseLsn(headers['lsn']!)
    if (lsn > slotLsn) expected = { lsn, time: headers['time'] }
  }
}

const service = new LogicalReplicationService(
  { connectionString },
  // Without timeoutSeconds: 0, a timer acknowledges everything received, stored or not.
  { acknowledge: { auto: false, timeoutSeconds: 0 }, flowControl: { enabled: true } },
)

// The library does not quote names, so the server would convert them to lower case.
const plugin = new TextPlugin({ protoVersion: 1, publicationNames: [pg.escapeIdentifier(PUBLICATION)] })
/** Every transaction that committed at or before this LSN is durable in the log. */
let handledLsn = slotLsn

async function commit(changes: Change[], lsn: string, time: string): Promise<void> {
  const sequence = parseLsn(lsn)

  // The server is repeating transactions that the log already has.
  if (expected) {
    const isExpected = sequence === expected.lsn && time === expected.time
    if (!isExpected && sequence >= expected.lsn) {
      throw mismatch(`the server lacks the transaction at LSN ${formatLsn(expected.lsn)}`)
    }

    console.log(`${lsn} skipped`)
    if (isExpected) {
      expected = undefined
      handledLsn = sequence
    }
    return
  }

  if (sequence <= storedLsn) throw mismatch(`${logEnd}, but lacks the transaction at ${lsn}`)
  const entries = changes.map(data => ({ data, headers: { lsn, time } }))
  await wal.appendEntries(entries, { producer: { id, sequence } })
  console.log(`${lsn} stored, changes: ${changes.length}`)
  handledLsn = sequence
}

let transaction: Change[] = []
service.on('data', async (_lsn, message: Pgoutput.Message) => {
  if (message.tag === 'begin') transaction = []
  transaction.push(...toChanges(message))
  // Only commitLsn is safe to resume from. Row LSNs are not in commit order, and acknowledging the handler's first
  // argument can skip the next transaction.
  if (message.tag === 'commit' && transaction.length > 0) {
    await commit(transaction, message.commitLsn!, String(message.commitTime))
  }
  plugin.unhandled--
})
service.on('heartbeat', lsn => {
  // The server has decoded its WAL up to here. The end of one record can be the LSN of the next commit, so subtract 1.
  const idleLsn = parseLsn(lsn) - 1n
  if (service.isStop() || plugin.unhandled > 0 || idleLsn <= handledLsn) return

  if (!expected) {
    handledLsn = idleLsn
  } else if (idleLsn >= expected.lsn) {
    service.emit('error', mismatch(`the server lacks the transaction at LSN ${formatLsn(expected.lsn)}`))
  }
})

/** Lets the server delete its WAL. The log stores the position first, so the slot is never ahead of the log. */
async function acknowledge(): Promise<void> {
  const sequence = handledLsn
  await wal.appendBatch([], { producer: { id, sequence } })
  await service.acknowledge(formatLsn(sequence))
}

let timer: NodeJS.Timeout | undefined
service.on('error', error => {
  // The service would continue with the next transaction, and acknowledging that one would lose the failed one.
  void service.stop()
  console.error('capture failed:', error)
  process.exitCode = 1
})
service.on('start', () => {
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => service.stop())
  timer = setInterval(() => acknowledge().catch(error => service.emit('error', error)), 1_000)
  console.log(`capturing after ${formatLsn(storedLsn)}`)
})

try {
  await service.subscribe(plugin, SLOT)
} finally {
  clearInterval(timer)
}
