// Copies a log from a directory to JetStream, and makes a copy of its SQLite views that continues there. The originals
// stay usable, and an interrupted run can be repeated. See docs/guides/jetstream.md#move-a-log-to-jetstream.
import { accessSync, copyFileSync, mkdtempSync } from 'node:fs'
import { basename, join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { connect } from '@nats-io/transport-node'
import { json, openWal, readModel } from 'walrus-wal'
import { copyWal } from 'walrus-wal/admin'
import { openJetStreamWal } from 'walrus-wal/jetstream'

// Change this if your log has another encoding. Leave out its schema and upcast, so that entries keep their bytes.
const encoding = json()

type View = { name: string; position: string | null }

const [server, directory, name, databaseFile, ...viewNames] = process.argv.slice(2)
if (!server || !directory || !name) throw new Error('Arguments: NATS_SERVER DIRECTORY LOG_NAME [DATABASE [VIEW...]]')

// Fails with WAL_LOCKED while the application runs, and keeps it from starting during the copy.
const source = await openWal(directory, { encoding, createIfMissing: false })
const database = databaseFile ? lockDatabase(databaseFile) : undefined
const views = database ? listViews(database) : []
for (const view of views) await assertFitsSource(view)

const connection = await connect({ servers: server })
const options = { encoding, durability: 'disk', takeOver: false, startIndex: source.firstIndex } as const
const copy = await openJetStreamWal(connection, name, options)
const { consumers, lostConsumers } = await copyWal(source, copy)
if (lostConsumers[0]) {
  const { name, error } = lostConsumers[0]
  throw new Error(`The consumer '${name}' cannot move. Repair it in ${directory}, and run this again.`, {
    cause: error,
  })
}
const movedFile = databaseFile && (await copyViews(databaseFile))

database?.close()
await Promise.all([source.close(), copy.close()])
await connection.close()
console.log(`Done: '${name}' ends at entry ${copy.lastIndex}. Its consumers: ${consumers.join(', ') || 'none'}.`)
if (movedFile) console.log(`Give each host a copy of ${movedFile}`)

/** Fails if another program uses the database. Afterwards, the main file holds every transaction, and can be copied. */
function lockDatabase(file: string): DatabaseSync {
  accessSync(file) // SQLite would create a missing file.
  const database = new DatabaseSync(file)
  database.exec('PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT; PRAGMA wal_checkpoint(TRUNCATE)')
  return database
}

function listViews(database: DatabaseSync): View[] {
  const all = database.prepare('SELECT name, position FROM walrus_position').all() as View[]
  const unknown = viewNames.find(name => !all.some(view => view.name === name))
  if (unknown) throw new Error(`${databaseFile} has no view '${unknown}'.`)
  return viewNames.length === 0 ? all : all.filter(view => viewNames.includes(view.name))
}

/** A new position would hide that a view belongs to another log, or to entries that a restore has replaced. */
async function assertFitsSource({ name, position }: View): Promise<void> {
  if (position === null) return
  try {
    for await (const _ of source.replay({ from: { position } })) break
  } catch (cause) {
    const advice = 'If it is retired or belongs to another log, list the views to move as further arguments.'
    throw new Error(`The view '${name}' cannot continue in ${directory}, so nothing was copied. ${advice}`, { cause })
  }
}

async function copyViews(file: string): Promise<string> {
  const movedFile = join(mkdtempSync('moved-'), basename(file))
  copyFileSync(file, movedFile)

  const moved = new DatabaseSync(movedFile)
  const update = moved.prepare('UPDATE walrus_position SET position = ? WHERE name = ?')
  for (const { name, position } of views) if (position !== null) update.run(await positionInCopy(position), name)
  moved.close()
  return movedFile
}

/** A position starts with an index. That stays the same, so a view that is behind skips nothing. */
async function positionInCopy(position: string): Promise<string> {
  const index = Number.parseInt(position, 10)
  if (index >= copy.firstIndex) return copy.entryId(index)

  // Retention has deleted exactly the entries that the view has applied. A new view would start at the same place.
  const database = new DatabaseSync(':memory:')
  database.exec('CREATE TABLE unused (value)')
  return readModel(copy, 'unused', { database, tables: ['unused'], from: 'start', apply() {} }).readPosition()
}
