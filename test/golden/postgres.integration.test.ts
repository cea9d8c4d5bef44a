import { cpSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { openWal } from '../../src/index.js'
import { usePostgres } from '../helpers/postgres/harness.js'
import { fromRoot } from '../helpers/project.js'
import { readProjectFile } from '../helpers/project-files.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/**
 * A log of seven entries, and a dump of the database to which release 0.1 has delivered five. It has set 2, 3 and 4 aside,
 * and entry 5 has erased 4. Entry 6 is only listed. Every later release must read both, so never regenerate them.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.1-postgres')
const DUMP = `DROP TABLE numbers; ${readFileSync(join(FOLDER, 'dump.sql'), 'utf8')}`

const { logOptions, start, sql, column, deliver } = usePostgres()

async function openGoldenLog() {
  const directory = tempDirectory('golden')
  cpSync(join(FOLDER, 'log'), directory, { recursive: true })
  return openWal(directory, logOptions())
}

const ROWS = `SELECT p.name, position, entry, key, data FROM walrus_position p JOIN walrus_set_aside USING (name) ORDER BY entry`
const SCHEMA = `
  SELECT concat_ws(' ', table_name, ordinal_position, column_name, data_type, is_nullable, column_default)
  FROM information_schema.columns WHERE table_name LIKE 'walrus%'
  UNION ALL SELECT indexdef FROM pg_indexes WHERE tablename LIKE 'walrus%' ORDER BY 1`

it('continues with the tables of release 0.1', async () => {
  await sql(DUMP)
  await using wal = await openGoldenLog()
  start('view', {}, wal)
  await wal.waitForProcessed('view', await wal.deleteKey('é', 8))

  expect(await column()).toEqual([1, 5, 7, 8])
  const saved = "SELECT convert_from(key, 'UTF8'), convert_from(data, 'UTF8') FROM walrus_set_aside ORDER BY entry"
  expect(await column(saved)).toEqual([null, '-2', null, '', null, '', 'later', '-6'])
})

it('stores the same rows as release 0.1', async () => {
  await sql(DUMP)
  const golden = await column(ROWS)
  await sql('TRUNCATE numbers, walrus_position; UPDATE walrus_set_aside SET key = NULL, data = NULL')

  await using wal = await openGoldenLog()
  await wal.truncateAfter(5)
  start('view', {}, wal)
  await expect.poll(() => column(ROWS), { timeout: 60_000 }).toEqual(golden)
})

it('creates the tables of release 0.1, and so does the SQL of the reference', async () => {
  const { stop } = start()
  await deliver(1)
  await stop()
  const created = await column(SCHEMA)

  const documented = readProjectFile('docs/guides/postgres.md')
    .match(/^CREATE TABLE walrus_.*/gm)!
    .join('\n')
  for (const statements of [DUMP, documented]) {
    await sql(`DROP TABLE walrus_position, walrus_set_aside; ${statements}`)
    expect(await column(SCHEMA)).toEqual(created)
  }
  expect(created).toHaveLength(8)
})
