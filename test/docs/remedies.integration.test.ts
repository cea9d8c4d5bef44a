// Follows the runbook's remedies without loss literally, with its own commands, on real logs, a small disk and PostgreSQL.
import { execFile } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { firstValueFrom } from 'rxjs'
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal, readModel, type Wal } from 'walrus-wal'
import { projectToPostgres } from 'walrus-wal/postgres'
import { scanLog } from 'walrus-wal/rxjs'
import { range } from '../helpers/log-fixture.js'
import { requireRoot } from '../helpers/machine.js'
import { HAS_SQLITE } from '../helpers/platform.js'
import { connectTest, type PostgresServer, resetSchema, startPostgres } from '../helpers/postgres/server.js'
import { programDirectory, startProgram } from '../helpers/program.js'
import { commandsOf, remedyOf, SHELL_PRELUDE, sectionOf } from '../helpers/samples/backup-page.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'
import { execFileSync } from '../helpers/sync-process.js'

const WAIT = { timeout: 60_000, interval: 100 }
const logger = { debug() {}, info() {}, warn() {}, error() {} }
const BACKUP = 'npx walrus-wal backup sales /backups/sales-monday'

let cwd: string
beforeEach(() => {
  cwd = programDirectory()
  mkdirSync(join(cwd, 'backups'))
})

async function shell(commands: string): Promise<string> {
  const script = `${SHELL_PRELUDE}\n${commands.replace(/^ +/gm, '').replaceAll(' /backups/', ' backups/')}`
  return (await promisify(execFile)('sh', ['-ec', script], { cwd })).stdout
}

const open = (name = 'sales', options = {}) =>
  openWal(join(cwd, name), { encoding: json<number>(), logger, ...options })

/** Appends the next `count` sealed segments. Each has ten entries, whose values are their indexes. */
async function appendSegments(count: number, name = 'sales'): Promise<void> {
  await using wal = await open(name)
  for (let i = 0; i < count; i++) {
    await wal.appendBatch(range(wal.lastIndex + 1, wal.lastIndex + 10), {
      producer: { id: 'a', sequence: wal.lastIndex },
    })
    await wal.rotate()
  }
}

const segmentName = (n: number) =>
  readdirSync(join(cwd, 'sales'))
    .filter(name => name.endsWith('.wal'))
    .sort()[n]!

function damage(segment: string, text: string): void {
  const bytes = readFileSync(join(cwd, 'sales', segment))
  bytes.write('?', bytes.lastIndexOf(text))
  writeFileSync(join(cwd, 'sales', segment), bytes)
}

describe('a segment from a backup', () => {
  const replace = (segment: string) => commandsOf('Take a segment from a backup')[0]!.replaceAll('SEGMENT', segment)

  it.each(['corrupt', 'missing'])('replaces one that is %s, and keeps the entries after the backup', async fault => {
    await appendSegments(2)
    await shell(BACKUP)
    await appendSegments(2)
    const segment = segmentName(1)
    if (fault === 'corrupt') damage(segment, '15')
    else rmSync(join(cwd, 'sales', segment))
    await expect(shell('npx walrus-wal verify sales')).rejects.toMatchObject({ code: 3 })

    await shell(fault === 'corrupt' ? replace(segment) : replace(segment).replace(/mv .*/, ''))
    await using wal = await open()
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(range(1, 40))
  })

  it('lets a repair recover lost producer sequences without losing an entry', async () => {
    {
      await using wal = await open()
      for (const n of [1111, 2222, 3333]) await wal.append(n, { producer: { id: 'a', sequence: n } })
    }
    await shell(BACKUP)
    const segment = segmentName(0)
    damage(segment, '2222')
    {
      await using wal = await open()
      await wal.rotate()
      await expect(wal.lastSequence('a')).rejects.toThrow(/replace that segment.*walrus-wal repair/)
    }

    await expect(shell(replace(segment))).rejects.toMatchObject({ stdout: expect.stringContaining('producer') })
    await shell('npx walrus-wal repair sales --strategy salvage --yes')
    await using wal = await open('sales.repaired')
    expect([(await wal.replay().toArray()).length, await wal.lastSequence('a')]).toEqual([3, 3333n])
  })

  it('fails verify if the segment has grown since the backup', async () => {
    {
      await using wal = await open()
      await wal.append(1111)
      await shell(BACKUP)
      await wal.append(2222)
      await wal.rotate()
    }
    damage(segmentName(0), '1111')
    await expect(shell(replace(segmentName(0)))).rejects.toMatchObject({ code: 3 })
  })
})

it('delivers the deleted entries of a consumer from a backup, each once', async () => {
  const delivered: number[] = []
  async function deliver(name: string): Promise<void> {
    await using wal = await open(name)
    const consumer = wal.consumer('mailer')
    const run = consumer.run(entries => void delivered.push(...entries.map(({ data }) => data)))
    await Promise.all([run, consumer.waitForCaughtUp().then(() => consumer.stop())])
  }
  await appendSegments(1)
  await deliver('sales')
  await appendSegments(2)
  await shell(BACKUP)
  await appendSegments(1)
  await shell('npx walrus-wal trim sales --before 21 --force')
  await expect(deliver('sales')).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })

  const seek = (log: string, index: number) =>
    shell(`npx ${remedyOf(`seek ${log}`, 'Recover a consumer').replace('NAME INDEX', `mailer ${index}`)}`)
  await shell(commandsOf('Catch up from a backup')[0]!)
  await seek('history', 11)
  await deliver('history')
  await seek('sales', 31)
  await deliver('sales')
  expect(delivered).toEqual(range(1, 40))
})

it.runIf(HAS_SQLITE)('builds a lost read model from a backup, and then from the log', async () => {
  const { DatabaseSync } = await import('node:sqlite')
  const database = new DatabaseSync(':memory:')
  database.exec('CREATE TABLE numbers (n)')
  async function catchUp(name: string): Promise<void> {
    await using wal = await open(name)
    const insert = database.prepare('INSERT INTO numbers VALUES (?)')
    await readModel(wal, 'all', { database, tables: ['numbers'], apply: ({ data }) => void insert.run(data) }).catchUp()
  }
  await appendSegments(3)
  await shell(BACKUP)
  await appendSegments(1)
  await shell('npx walrus-wal trim sales --before 21')
  await expect(catchUp('sales')).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })

  await shell(commandsOf('Catch up from a backup')[0]!)
  await catchUp('history')
  await catchUp('sales')
  expect(database.prepare('SELECT count(*) AS n, sum(n) AS sum FROM numbers').get()).toEqual({ n: 40, sum: 820 })
})

it('recomputes a scanLog() view from a backup whose snapshot is older than the log', async () => {
  async function count(name: string): Promise<number> {
    await using wal = await open(name)
    return await firstValueFrom(scanLog(wal, 'totals', { initial: () => 0, evolve: sum => sum + 1 }))
  }
  await appendSegments(1)
  await count('sales')
  await appendSegments(2)
  await shell(BACKUP)
  await appendSegments(1)
  await count('sales')
  await shell('npx walrus-wal trim sales --before 21; rm -r sales/snapshots/totals/*')

  expect(sectionOf('Undo a bad deploy')).toContain('Without an archive, restore a backup that has them')
  const [, restoreGood, replaceView, restoreHistory, takeOver] = commandsOf('Undo a bad deploy')
  const fromBackup = (commands: string) => commands.replace(/s3:\S+ (\w+) .*/, '/backups/sales-monday $1')
  await shell(fromBackup(restoreGood!))
  await expect(shell(replaceView!)).rejects.toMatchObject({ code: 3 })
  await shell(fromBackup(restoreHistory!))
  await count('history')
  await shell(takeOver!)
  expect(await count('sales')).toBe(40)
})

describe('a full disk', () => {
  const info = async () => JSON.parse(await shell('npx walrus-wal info disk/sales --json || true')).health.problems

  function mountSmallDisk(): void {
    requireRoot('mount')
    const disk = join(cwd, 'disk')
    mkdirSync(disk)
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=4m', 'none', disk])
    onTestFinished(() => void execFileSync('umount', ['--lazy', disk]))
  }

  /** Starts a consumer that keeps up, and appends 8 MB, or until the log pauses. */
  async function serve(retention: object | undefined) {
    const wal = await openWal(join(cwd, 'disk/sales'), {
      logger,
      segmentMaxBytes: 1 << 18,
      ...(retention && { retention }),
    })
    wal
      .consumer('api')
      .run(() => {})
      .catch(() => {})
    let count = 0
    const append = async () => {
      for (; count < 160; count++) await wal.append(Buffer.alloc(50_000))
    }
    append().catch(() => {})
    return { wal, isDone: () => count === 160 }
  }

  it.each([
    ['without retention', undefined],
    ['with retention', { maxBytes: 2 ** 30, deleteConsumed: true, holdForConsumers: ['api', 'old'] }],
  ])('is blamed on the retired consumer %s, and ends with its deletion', async (_, retention) => {
    mountSmallDisk()
    {
      await using wal = await openWal(join(cwd, 'disk/sales'))
      await wal.consumer('old').checkpoint(await wal.append(Buffer.alloc(1)))
    }
    const { wal } = await serve(retention)
    const held = [{ kind: 'disk-full', name: 'old', next: expect.not.stringMatching(/restart|maxBytes/) }]
    await vi.waitFor(async () => expect(await info()).toMatchObject(held), WAIT)
    await wal.close().catch(() => {})
    expect(await info()).toMatchObject(held)

    const remove = remedyOf('consumers delete', 'A retired consumer holds the log')
    await shell(`npx ${remove.replace('sales NAME', 'disk/sales old')}`)
    const next = await serve({ maxBytes: 2 ** 21, holdForConsumers: ['api'] })
    await vi.waitUntil(next.isDone, WAIT).finally(() => next.wal.close())
  })
})

describe('a view in PostgreSQL', () => {
  let server: PostgresServer
  let pool: pg.Pool
  beforeAll(async () => {
    server = await startPostgres()
    pool = connectTest(server)
  }, 60_000)
  afterAll(async () => {
    await pool.end()
    await server.stop()
  })
  beforeEach(() => resetSchema(pool, 'CREATE TABLE numbers (n int)'))

  const PART = 'Recover a view in a database server'
  const numbers = async () => (await pool.query('SELECT n FROM numbers ORDER BY n')).rows.map(({ n }) => n)

  function run(wal: Wal<number>, name = 'postgres', options = {}): Promise<void> {
    return projectToPostgres(wal, name, {
      ...options,
      client: () => new pg.Client(server.url),
      tables: ['numbers'],
      apply: (entries, db) =>
        db.query('INSERT INTO numbers SELECT unnest($1::int[])', [entries.map(({ data }) => data)]),
    })
  }

  async function deliver(log = 'sales', name = 'postgres', options = {}): Promise<void> {
    await using wal = await open(log)
    const running = run(wal, name, options)
    await Promise.race([running, wal.waitForProcessed(name, wal.committedIndex)])
    await wal.close()
    await running
  }

  async function setPosition(index: number): Promise<void> {
    const heading = 'Set a position in PostgreSQL'
    const position = await shell(commandsOf(heading)[0]!.replace('100', `${index}`))
    await pool.query(/```sql\n(.*?)```/s.exec(sectionOf(heading))![1]!.replace('POSITION', position.trim()))
  }

  /** The database is then at entry 10, the backup ends at 30, and the log has entries 21 to 40. */
  async function restoreOldDump(): Promise<void> {
    await appendSegments(1)
    await deliver()
    const { position } = (await pool.query('SELECT position FROM walrus_position')).rows[0]
    await appendSegments(2)
    await deliver()
    await shell(BACKUP)
    await appendSegments(1)
    await deliver()
    await shell('npx walrus-wal trim sales --before 21')
    await pool.query(`DELETE FROM numbers WHERE n > 10; UPDATE walrus_position SET position = '${position}'`)
    await expect(deliver()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  }

  it('catches up from a backup after its database was restored', async () => {
    await restoreOldDump()
    await shell(commandsOf('Catch up from a backup')[0]!)
    await deliver('history')
    await deliver()
    expect(await numbers()).toEqual(range(1, 40))
  })

  it('lacks only the deleted entries after the last remedy', async () => {
    await restoreOldDump()
    await pool.query(remedyOf('no copy has them', PART))
    await shell('npx walrus-wal consumers delete sales postgres')
    await deliver('sales', 'postgres', { from: 'start' })
    expect(await numbers()).toEqual([...range(1, 10), ...range(21, 40)])
  })

  it('keeps the rows that a restored log has lost, and gets the new entries', async () => {
    await appendSegments(1)
    await shell(BACKUP)
    await appendSegments(1)
    await deliver()
    await shell(commandsOf('Back up and restore')[1]!)
    {
      await using wal = await open()
      await wal.appendBatch(range(21, 35))
    }
    await expect(deliver()).rejects.toThrow('another history')

    await setPosition(10)
    await deliver()
    expect(await numbers()).toEqual(range(1, 35))
  })

  it('continues while it runs once its dropped position is set again', async () => {
    await appendSegments(1)
    await deliver()
    await pool.query('DROP TABLE walrus_position')
    await appendSegments(1)
    await using wal = await open()
    const running = run(wal)
    await vi.waitUntil(() => wal.consumers()[0]?.state === 'retrying', WAIT)

    await setPosition(wal.consumers()[0]!.checkpointIndex)
    await wal.waitForProcessed('postgres', 20)
    await Promise.all([wal.close(), running])
    expect(await numbers()).toEqual(range(1, 20))
  })

  it('gets a dropped position back although the log has deleted that entry', async () => {
    await appendSegments(1)
    await deliver()
    await appendSegments(1)
    await pool.query('DELETE FROM walrus_position')
    await shell('npx walrus-wal trim sales --before 11')

    expect(sectionOf('Set a position in PostgreSQL')).toContain('If the log starts at N + 1, store `NULL`')
    await pool.query("INSERT INTO walrus_position VALUES ('postgres', NULL)")
    await shell('npx walrus-wal consumers delete sales postgres')
    await deliver('sales', 'postgres', { from: 'start' })
    expect(await numbers()).toEqual(range(1, 20))
  })

  it('continues under a new name', async () => {
    await appendSegments(1)
    await deliver()
    await appendSegments(1)
    await pool.query(remedyOf('renamed', PART))
    await deliver('sales', 'new')
    expect(await numbers()).toEqual(range(1, 20))
  })

  it('gets the backlog of the previous log, and then the new log under another name', async () => {
    await appendSegments(1, 'previous')
    await deliver('previous')
    await appendSegments(1, 'previous')
    {
      await using wal = await open()
      await wal.appendBatch(range(21, 25))
    }
    await expect(deliver()).rejects.toThrow('another history')

    await deliver('previous')
    await deliver('sales', 'postgres-2')
    expect(await numbers()).toEqual(range(1, 25))
  })

  it('gets each valid line of a file once from the recipe, which ends by itself', async () => {
    await pool.query('CREATE TABLE readings (sensor text NOT NULL, celsius float8 NOT NULL)')
    const home = writeProgram(`${recipeCode('file-to-postgres')}\nawait deliverFile('input', process.argv[2])`)
    const line = (celsius: unknown) => JSON.stringify({ sensor: 'roof', celsius })
    writeFileSync(join(home, 'input'), [line(1), line('warm'), '{', line(2)].join('\n'))

    for (let runs = 0; runs < 2; runs++) {
      const program = startProgram(home, 'main.mjs', server.url)
      expect(await program.ended, program.stderr).toBe(0)
    }
    expect((await pool.query('SELECT celsius FROM readings ORDER BY 1')).rows).toEqual([{ celsius: 1 }, { celsius: 2 }])
    expect(readFileSync(join(home, 'invalid-lines'), 'utf8')).toBe(`${line('warm')}\n{\n`.repeat(2))
  })
})
