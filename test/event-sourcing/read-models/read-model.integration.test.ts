import { fork } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { json, openWal, readModel } from '../../../src/index.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import type { Database } from '../../helpers/projections/sqlite-drivers.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { fileSuite } from './file-suite.js'
import { namesSuite } from './names-suite.js'
import { readModelSuite, sumsIn } from './read-model-suite.js'
import { runSuite } from './run-suite.js'

const DRIVERS = {
  'node:sqlite': 'node:sqlite',
  'better-sqlite3': fromRoot('build/tools/better-sqlite3/node_modules/better-sqlite3'),
}

function connect(driver: string, path: string): Database {
  const sqlite = createRequire(import.meta.url)(driver)
  return new (sqlite.DatabaseSync ?? sqlite)(path)
}

function startWorker(...args: string[]) {
  const child = fork(fromRoot('test/event-sourcing/read-models/read-model-worker.mjs'), args, { execArgv: [] })
  const exited = once(child, 'exit')
  onTestFinished(() => void child.kill('SIGKILL'))
  return {
    progress: () => Promise.race([once(child, 'message'), exited.then(() => expect.fail('a worker has failed'))]),
    async kill() {
      child.kill('SIGKILL')
      expect(await exited).toEqual([null, 'SIGKILL'])
    },
  }
}

describe('better-sqlite3', () => readModelSuite(path => connect(DRIVERS['better-sqlite3'], path)))
describe('names with better-sqlite3', () => namesSuite(path => connect(DRIVERS['better-sqlite3'], path)))
describe('the file with better-sqlite3', () => fileSuite(path => connect(DRIVERS['better-sqlite3'], path)))
describe('run() with better-sqlite3', () => runSuite(path => connect(DRIVERS['better-sqlite3'], path)))

it.each(Object.entries(DRIVERS))('erases rows in compact(), or reports a reader, with %s', async (_name, driver) => {
  const root = tempDirectory('read-model')
  const [database, reader] = [connect(driver, join(root, 'view.db')), connect(driver, join(root, 'view.db'))]
  onTestFinished(() => {
    for (const each of [database, reader]) each.close()
    rmSync(root, { recursive: true })
  })
  database.exec('PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 0; CREATE TABLE emails (person, email)')
  await using wal = await openMemoryWal({ encoding: json<string>() })
  const model = readModel(wal, 'view', {
    database,
    tables: ['emails'],
    apply: ({ key, data }) => database.prepare('INSERT INTO emails VALUES (?, ?)').run(key!, data),
    onDelete: key => database.prepare('DELETE FROM emails WHERE person = ?').run(key),
  })
  const isOnDisk = (text: string) => readdirSync(root).some(name => readFileSync(join(root, name)).includes(text))

  for (const key of ['ada', 'bob']) await wal.append(`${key}@example.org`, { key })
  await model.catchUp()
  reader.exec('BEGIN; SELECT * FROM emails')
  await wal.deleteKey('ada', 'erased')
  await expect(model.compact()).rejects.toMatchObject({ code: 'WAL_TIMEOUT' })
  expect(isOnDisk('ada@')).toBe(true)

  reader.exec('COMMIT')
  await model.compact()
  expect([isOnDisk('ada@'), isOnDisk('bob@')]).toEqual([false, true])
})

it('runs no query of Drizzle that lacks run()', async () => {
  const load = createRequire(DRIVERS['better-sqlite3'])
  const { integer, sqliteTable } = load('drizzle-orm/sqlite-core')
  const database = connect(DRIVERS['better-sqlite3'], ':memory:')
  database.exec('CREATE TABLE payments (cents INTEGER)')
  const db = load('drizzle-orm/better-sqlite3').drizzle(database)
  const payments = sqliteTable('payments', { cents: integer() })
  const insert = ({ data }: { data: number }) => db.insert(payments).values({ cents: data })

  await using wal = await openMemoryWal({ encoding: json<number>() })
  await wal.append(100)
  for (const apply of [insert, async (entry: { data: number }) => insert(entry)])
    await expect(readModel(wal, 'view', { database, tables: ['payments'], apply }).catchUp()).rejects.toThrow(
      /must be synchronous/,
    )

  await readModel(wal, 'view', {
    database,
    tables: ['payments'],
    apply: entry => db.transaction(() => insert(entry).run()),
  }).catchUp()
  expect(db.select().from(payments).all()).toEqual([{ cents: 100 }])
})

it.each(Object.entries(DRIVERS))(
  'lets three workers read their writes through six kills, with %s',
  async (_, driver) => {
    assertBuildIsFresh()
    const directory = tempDirectory('read-model')
    const database = connect(driver, join(directory, 'view.db'))
    onTestFinished(() => {
      database.close()
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 })
    })
    database.exec('PRAGMA journal_mode = WAL; CREATE TABLE sums (key TEXT PRIMARY KEY, n INTEGER)')

    const keys = ['k0', 'k1', 'k2']
    const workers = keys.map(key => startWorker(directory, driver, key))
    for (let kill = 0; kill < 6; kill++) {
      const victim = kill % 3
      await workers[victim]!.progress()
      await workers[victim]!.kill()
      workers[victim] = startWorker(directory, driver, keys[victim]!)
    }
    await Promise.all(workers.map(worker => worker.progress()))
    await Promise.all(workers.map(worker => worker.kill()))

    await using wal = await openWal(join(directory, 'log'), { encoding: json<number>() })
    const view = sumsIn(database, wal)
    for (const key of keys) expect(await view.current(key)).toBe(await wal.version(key))
  },
)
