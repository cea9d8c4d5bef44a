// Imports a file of account events exactly once, keeps a view of the balances current, and erases closed accounts.
import assert from 'node:assert/strict'
import { createReadStream } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { INSERT_ROWS, prepareInsert } from '../insert-rows.mjs'
import { importBuild, openSqlite } from '../stores.mjs'
import { importLines, publish } from './source.mjs'

const CHUNK_ENTRIES = 1000

export function apply(accounts, event) {
  if (event.type === 'Erased') accounts.delete(event.account)
  if (event.type === 'Opened') accounts.set(event.account, { email: event.email, balance: 0 })
  if (event.type === 'Deposited') accounts.get(event.account).balance += event.cents
  if (event.type === 'Withdrawn') accounts.get(event.account).balance -= event.cents + event.fee
}

async function* toEntries(events) {
  for await (const data of events)
    yield { key: data.account, data, deletes: data.type === 'Erased' ? 'key' : undefined }
}

export async function onWalrus({ root, directory, source }) {
  const { json, lines, openWal } = await importBuild(root)
  const wal = await openWal(`${directory}/accounts`, { encoding: json() })
  const accounts = new Map()
  const consumer = wal.consumer('view')
  const updateView = entries => {
    for (const { data } of entries) apply(accounts, data)
  }
  const running = consumer.run(updateView, { wholeBatches: true, chunkMaxEntries: CHUNK_ENTRIES })

  const sink = wal.writable({ input: 'entry', producer: { id: 'feed' } })
  await pipeline(createReadStream(source), lines({ as: 'json', unterminated: 'drop' }), toEntries, sink)
  await Promise.race([running, wal.waitForProcessed('view', wal.lastIndex)])
  await Promise.all([consumer.stop(), running])

  assert.deepEqual((await wal.compact()).heldBy, [])
  await wal.close()
  publish(`${directory}/result.json`, Object.fromEntries(accounts))
}

/** `secure_delete` and the final checkpoint erase the deleted rows, as compact() does. */
export async function onSqlite({ directory, source }) {
  const db = await openSqlite(directory)
  db.exec(`
    PRAGMA secure_delete = ON;
    CREATE TABLE events (seq INTEGER PRIMARY KEY AUTOINCREMENT, account TEXT, body TEXT);
    CREATE INDEX by_account ON events (account)`)
  const insert = prepareInsert(db, 2, rows => `INSERT INTO events (account, body) VALUES ${rows}`)
  const erase = db.prepare('DELETE FROM events WHERE account = ?')
  const readAfter = db.prepare(`SELECT seq, body FROM events WHERE seq > ? ORDER BY seq LIMIT ${CHUNK_ENTRIES}`)

  const accounts = new Map()
  let isImported = false
  async function updateView() {
    for (let position = 0; ; ) {
      const rows = readAfter.all(position)
      for (const { body } of rows) apply(accounts, JSON.parse(body))
      if (rows.length > 0) position = rows.at(-1).seq
      else if (isImported) return
      else await sleep(20)
    }
  }
  const running = updateView()

  await importLines(db, source, events => {
    const values = []
    for (const event of events) {
      if (event.type === 'Erased') {
        insert(values.splice(0))
        erase.run(event.account)
      }
      values.push(event.account, JSON.stringify(event))
      if (values.length === 2 * INSERT_ROWS) insert(values.splice(0))
    }
    insert(values)
  })
  isImported = true
  await running

  db.pragma('wal_checkpoint(TRUNCATE)')
  db.close()
  publish(`${directory}/result.json`, Object.fromEntries(accounts))
}
