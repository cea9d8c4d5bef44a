// Runs the guide's statements for totals and latest values. A trial with single entries would hide their usual mistakes.
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { projectToPostgres } from '../../src/extensions/postgres/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json } from '../../src/index.js'
import { usePostgres } from '../helpers/postgres/harness.js'
import { readProjectFile } from '../helpers/project-files.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'

const GUIDE = 'guides/postgres.md'
const { site, logOptions, sql } = usePostgres()

it('keeps totals and latest values exact through a backlog in which keys repeat, and a crash', async () => {
  await sql(/```sql\n(CREATE TABLE totals.*?)```/s.exec(readProjectFile(`docs/${GUIDE}`))![1]!)
  const { apply } = await import(pathToFileURL(join(writeProgram(sample(GUIDE, 'DISTINCT ON')), 'main.mjs')).href)
  const wal = await openMemoryWal({ ...logOptions(), encoding: json<{ sensor: string; celsius: number }>() })

  const expected = new Map<string, { sensor: string; count: number; tenths: number; celsius: number }>()
  function nextReading() {
    const sensor = `sensor-${Math.floor(Math.random() * 31)}`
    const tenths = Math.floor(Math.random() * 800) - 400
    const before = expected.get(sensor) ?? { count: 0, tenths: 0 }
    expected.set(sensor, { sensor, count: before.count + 1, tenths: before.tenths + tenths, celsius: tenths / 10 })
    return { sensor, celsius: tenths / 10 }
  }
  /** Single entries, and an atomic batch, which cannot be halved. */
  const appendBacklog = () =>
    Promise.all([
      ...Array.from({ length: 2000 }, () => wal.append(nextReading())),
      wal.appendBatch(Array.from({ length: 500 }, nextReading)),
    ])
  async function expectExact(): Promise<void> {
    await wal.waitForProcessed('view', wal.committedIndex)
    const select =
      'SELECT sensor, count::int, (10 * sum)::float8 AS tenths, celsius FROM totals JOIN latest USING (sensor)'
    expect(new Map((await sql(select)).rows.map(row => [row.sensor, row]))).toEqual(expected)
  }

  await appendBacklog()
  const client = () => new pg.Client(site.server.url)
  const running = projectToPostgres(wal, 'view', {
    client,
    tables: ['totals', 'latest'],
    apply,
    retry: { maxDelayMs: 50 },
  })
  onTestFinished(() => wal.close().then(() => running))
  await expectExact()
  expect(site.errors).toEqual([])

  await Promise.all([site.server.crash(), appendBacklog()])
  await expectExact()
})
