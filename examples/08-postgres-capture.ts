// Change data capture from PostgreSQL. Kill it at any point and start it again: each transaction is stored exactly
// once, as one atomic batch. README.md describes the server setup.
import pg from 'pg'
import { LogicalReplicationService, type Pgoutput, PgoutputPlugin } from 'pg-logical-replication'
import { json, openWal } from 'walrus-wal'

/** The name of the publication, the replication slot and the producer. */
const NAME = 'walrus'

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
  override parse(buffer: Buffer): Pgoutput.Message {
    const message = super.parse(buffer)
    if (message.tag === 'relation') for (const column of message.columns) column.parser = text => text
    return message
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
const parseLsn = (lsn: string) => lsn.split('/').reduce((high, low) => (high << 32n) + BigInt(`0x${low}`), 0n)
const formatLsn = (lsn: bigint) => `${(lsn >> 32n).toString(16)}/${(lsn & 0xffff_ffffn).toString(16)}`

/** Returns the last LSN that the server will not send again. */
async function readAcknowledgedLsn(connectionString: string): Promise<bigint> {
  const client = new pg.Client({ connectionString })
  await client.connect()
  const query = 'SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = $1'
  const { rows } = await client.query(query, [NAME]).finally(() => client.end())
  if (rows.length === 0) throw new Error(`Replication slot "${NAME}" does not exist. See examples/README.md.`)
  return parseLsn(rows[0].confirmed_flush_lsn) - 1n
}

const [connectionString, directory] = process.argv.slice(2)
if (!connectionString || !directory) {
  console.error('Usage: node 08-postgres-capture.js <connection string> <log directory>')
  process.exit(2)
}

await using wal = await openWal(directory, { encoding: json<Change>() })
const acknowledgedLsn = await readAcknowledgedLsn(connectionString)
let durableLsn = (await wal.lastSequence(NAME)) ?? acknowledgedLsn
if (durableLsn < acknowledgedLsn) {
  throw new Error(
    `The log ends at LSN ${formatLsn(durableLsn)}, but the slot is at ${formatLsn(acknowledgedLsn)}, so changes may ` +
      'be missing. Restore a newer backup, or capture into a new log.',
  )
}

const service = new LogicalReplicationService(
  { connectionString },
  // Without timeoutSeconds: 0, a timer acknowledges everything received, stored or not.
  { acknowledge: { auto: false, timeoutSeconds: 0 }, flowControl: { enabled: true } },
)

let transaction: Change[] = []
service.on('data', async (_lsn, message: Pgoutput.Message) => {
  if (message.tag === 'begin') transaction = []
  transaction.push(...toChanges(message))
  if (message.tag !== 'commit' || transaction.length === 0) return

  // Only commitLsn is safe to resume from. Row LSNs are not in commit order, and acknowledging the handler's first
  // argument can skip the next transaction.
  const sequence = parseLsn(message.commitLsn!)
  if (sequence > durableLsn) {
    await wal.appendBatch(transaction, { producer: { id: NAME, sequence } })
    durableLsn = sequence
    console.log(`${message.commitLsn} stored, changes: ${transaction.length}`)
  } else {
    console.log(`${message.commitLsn} skipped as a duplicate`)
  }
  await service.acknowledge(formatLsn(durableLsn))
})
service.on('heartbeat', async (_lsn, _timestamp, shouldRespond) => {
  if (shouldRespond) await service.acknowledge(formatLsn(durableLsn))
})
service.on('error', error => {
  // The service would continue with the next transaction, and acknowledging that one would lose the failed one.
  void service.stop()
  console.error('capture failed:', error)
  process.exitCode = 1
})
service.on('start', () => {
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => service.stop())
  console.log(`capturing after ${formatLsn(durableLsn)}`)
})

await service.subscribe(new TextPlugin({ protoVersion: 1, publicationNames: [NAME] }), NAME)
