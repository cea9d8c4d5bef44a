// Keyed events in walrus-wal and in an SQLite table with a unique index on key and version.
import { cpSync, rmSync } from 'node:fs'
import { rawJsonEncoding, serializedJson } from './data.mjs'
import { openSqlite } from './stores.mjs'

/** Event `i` (from 0) belongs to key `i % keys`, so the events of a key are spread over the whole store. */
export const accountKey = (i, keys) => `account-${i % keys}`

/** Appends events in commits of 200. `wal` must use `rawJsonEncoding`. */
export async function fillLog(wal, events, metadataOf, dataOf = serializedJson) {
  for (let i = 0; i < events; i++) {
    const index = wal.submit(dataOf(i), metadataOf(i))
    if (index % 200 === 0) await wal.waitForCommit(index)
  }
}

export async function createLog(walrus, directory, { events, keys, dataOf }) {
  const wal = await walrus.openWal(directory, { encoding: rawJsonEncoding, sync: 'never' })
  await fillLog(wal, events, i => ({ key: accountKey(i, keys) }), dataOf)
  await wal.close()
}

/** The files that a kill -9 would leave behind: a copy of a log that is still open. */
export async function createCrashedLog(walrus, directory, { events, keys }) {
  const source = `${directory}-open`
  const wal = await walrus.openWal(source, { encoding: rawJsonEncoding, sync: 'never' })
  await fillLog(wal, events, i => ({ key: accountKey(i, keys) }))
  await wal.sync()
  // This commit records that the others are durable, so recovery need not copy them.
  await wal.append(serializedJson(0))
  cpSync(source, directory, { recursive: true })
  await wal.close()
  rmSync(source, { recursive: true })
}

export const INSERT_EVENT = 'INSERT INTO events (key, version, data) VALUES (?, ?, ?)'

export async function createTable(directory, { events, keys }) {
  const db = await openSqlite(directory, 'OFF')
  db.exec('CREATE TABLE events (id INTEGER PRIMARY KEY, key TEXT, version INTEGER, data TEXT); BEGIN')
  const insert = db.prepare(INSERT_EVENT)
  for (let i = 0; i < events; i++) insert.run(accountKey(i, keys), Math.floor(i / keys) + 1, String(serializedJson(i)))
  db.exec('CREATE UNIQUE INDEX by_key ON events (key, version); COMMIT').close()
}

/** Copies a fixture to the workload's own directory, for workloads that modify it. */
export async function copyFixture({ fixture, directory }, id, create) {
  cpSync(await fixture(id, create), directory, { recursive: true })
  return directory
}

/** Milliseconds of CPU time that this process has used, in all threads. */
export function cpuMs() {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1000
}
