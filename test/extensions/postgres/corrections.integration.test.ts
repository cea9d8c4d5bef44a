import pg from 'pg'
import { beforeEach, expect, it, onTestFinished } from 'vitest'
import { projectToPostgres } from '../../../src/extensions/postgres/index.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { type Entry, json, type Wal } from '../../../src/index.js'
import { CORRECTED, importRows, type Row, row } from '../../helpers/corrections.js'
import { usePostgres } from '../../helpers/postgres/harness.js'
import { walError } from '../../helpers/waiting.js'

const { site, logOptions, sql, column, logged, followAdvice } = usePostgres()

const cents = (entries: Entry<Row>[]) => [entries.map(({ data }) => data.cents)]
const apply = (entries: Entry<Row>[], db: pg.Client) =>
  db.query('INSERT INTO numbers SELECT unnest($1::int[])', cents(entries))
/** Fails for a record that `apply` has not had. */
async function undo(entries: Entry<Row>[], db: pg.Client): Promise<void> {
  const { rowCount } = await db.query('DELETE FROM numbers WHERE n = ANY($1)', cents(entries))
  if (rowCount !== entries.length) throw new Error('undo() has got an unknown record')
}

let wal: Wal<Row>
beforeEach(async () => {
  wal = await openMemoryWal({ ...logOptions(), encoding: json<Row>() })
  onTestFinished(() => wal.close())
})

function run(options: object): Promise<void> {
  const client = () => new pg.Client(site.server.url)
  return projectToPostgres(wal, 'view', {
    client,
    tables: ['numbers'],
    apply,
    retry: { minDelayMs: 1, maxDelayMs: 10 },
    ...options,
  })
}

async function numbersAtEnd(running: Promise<void>): Promise<unknown[]> {
  await wal.waitForProcessed('view', wal.lastIndex)
  await wal.close()
  await running
  return column()
}

it('stops without undo, and then applies a chunk that has a record and its corrections', async () => {
  await importRows(wal, CORRECTED)
  expect((await walError(run({}), 'WAL_UNSUPPORTED')).message).toContain("needs the option 'undo'")
  expect(await numbersAtEnd(run({ undo }))).toEqual([7, 300])
  expect(site.errors.join()).not.toContain('unknown record')
})

it.each<[string, (cents: number) => boolean, number[]]>([
  ['the record', cents => cents < 150, [7]],
  ['the last correction', cents => cents > 250, [300]],
  ['the version in between', cents => cents === 200 || cents === 7, [7]],
])('is exact if its filter accepts only %s', async (_, accepts, numbers) => {
  await importRows(wal, CORRECTED)
  const filter = ({ data }: Entry<Row>) => accepts(data.cents)
  expect(await numbersAtEnd(run({ undo, filter }))).toEqual(numbers)
  expect(site.errors.join()).not.toContain('unknown record')
})

it('stops at a correction of a record from before its late start', async () => {
  await importRows(wal, CORRECTED)
  await wal.truncateBefore(2)
  await walError(run({ undo, from: 'start' }), 'WAL_UNSUPPORTED')
  expect((await sql('SELECT FROM numbers WHERE n > 7')).rowCount).toBe(0)
})

it.each([
  ['a record', [row('a', 1, -1), row('a', 2, 200)], 1],
  ['a correction', [row('a', 1, 100), row('a', 2, -1), row('a', 3, 200)], 2],
])('does not undo %s that was set aside', async (_, rows, index) => {
  await importRows(wal, rows)
  const running = run({ undo })
  await logged(`PostgreSQL refuses entry ${index}.`)
  await followAdvice()
  expect(await numbersAtEnd(running)).toEqual([200])
})
