// Brings the views of a log up to date, and takes the entries that retention has deleted from the log's archive.
// views.db may be missing, or an older copy. Stop your application first. If this is interrupted, run it again.
// The steps around it are in docs/operations/backup.md.
import { rmSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { followWal, json, openWal, type ReadModelOptions, readModel, WalError } from 'walrus-wal'
import { restoreWal, s3 } from 'walrus-wal/ship'

// ---- Replace this part with your application's log, archive and views. These are the README's.

type Data = { item: string }
const encoding = json<Data>()
const wal = await openWal('sales', { encoding, createIfMissing: false })
const archive = s3({ bucket: 'backups', prefix: 'sales' })

const database = new DatabaseSync('views.db', { timeout: 10_000 })
database.exec(`PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
  CREATE TABLE IF NOT EXISTS totals (item TEXT PRIMARY KEY, sold INTEGER)`)
const add = database.prepare('INSERT INTO totals VALUES (?, 1) ON CONFLICT DO UPDATE SET sold = sold + 1')

// The name and options of each readModel(). Keep its onDelete, because the archive can have the entries of erased keys.
const views: Record<string, ReadModelOptions<Data>> = {
  'totals-1': { database, tables: ['totals'], apply: ({ data }) => add.run(data.item) },
}

// ---- The rest is the same for every application.

const HELP = 'See walrus-wal/docs/operations/backup.md#rebuild-views-from-the-archive'
const scratch = `${wal.directory}.history.tmp`
const removeScratch = () => rmSync(scratch, { recursive: true, force: true })

/** Restores the archived entries that precede the log. This only reads the archive. */
async function openHistory() {
  removeScratch()
  await restoreWal(archive, scratch, { index: wal.firstIndex - 1 })
  return followWal(scratch, { encoding })
}

/** A view without a position would accept the entries of any log, so the archive is checked before it is applied. */
async function assertLogContinues(position: string) {
  try {
    for await (const _ of wal.replay({ from: { position } })) break
  } catch (error) {
    if (!(error instanceof WalError) || error.code !== 'WAL_TRUNCATED' || error.lost !== 'after') throw error
    throw new Error(`The archive belongs to another log than ${wal.directory}. Check its bucket and prefix. ${HELP}`)
  }
}

let history: Awaited<ReturnType<typeof openHistory>> | undefined
try {
  // An application that is started before the restore creates a new log, for which empty views would be up to date.
  if (wal.lastIndex === 0)
    throw new Error(`${wal.directory} has never had an entry. Move it aside, and restore the log first. ${HELP}`)

  // `from: 'start'` would let an empty view skip the deleted entries.
  for (const [name, { from: _, ...options }] of Object.entries(views)) {
    const view = readModel(wal, name, options)
    try {
      await view.catchUp()
    } catch (error) {
      if (!(error instanceof WalError) || error.code !== 'WAL_TRUNCATED') throw error
      if (error.lost === 'after')
        throw new Error(
          `${name} has entries that the log lacks. Move its database aside, and use an older copy or none. ${HELP}`,
        )

      history ??= await openHistory()
      if (history.firstIndex > error.index!)
        throw new Error(
          `${name} needs entry ${error.index}, but the archive starts at ${history.firstIndex}. Use a newer copy of its database. ${HELP}`,
        )
      await assertLogContinues(await history.entryId(history.lastIndex))
      await readModel(history, name, options).catchUp()
    }

    // This applies the rest of the log, and removes the rows of erased keys from SQLite's files.
    await view.compact()
    console.log(`${name} is up to date at entry ${wal.lastIndex}`)
  }
} finally {
  await history?.close()
  removeScratch()
  await wal.close()
  database.close()
}
