// A read model beside other connections and on a failing disk, for one driver that supports WAL mode with shared memory.
import fs from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health, json, readModel } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { IS_LINUX } from '../../helpers/platform.js'
import type { Database } from '../../helpers/projections/sqlite-drivers.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { turns, until, walError } from '../../helpers/waiting.js'
import { sumsIn } from './read-model-suite.js'

const ask = (database: Database, sql: string) => Object.values(database.prepare(sql).get() as object)[0]
const LONG_QUERY = 'BEGIN; SELECT * FROM sums'

export function fileSuite(connect: (path: string) => Database): void {
  async function setUp(journalMode = 'WAL') {
    const root = tempDirectory('read-model-file')
    const path = join(root, 'view.db')
    const clock = new ManualClock()
    const { logger, lines } = fakeLogger()
    const retention = { deleteConsumed: true, holdForConsumers: ['sums'] }
    const wal = await openLog(new SimulatedFileSystem(), { encoding: json<number>(), clock, logger, retention })
    const connections: Database[] = []
    onTestFinished(async () => {
      await wal.close().catch(() => undefined)
      for (const database of connections) database.close()
      fs.rmSync(root, { recursive: true })
    })

    function open(file = path) {
      const database = connect(file)
      connections.push(database)
      database.exec(`PRAGMA journal_mode = ${journalMode}; PRAGMA synchronous = NORMAL; PRAGMA busy_timeout = 0`)
      return database
    }
    const append = () => wal.append(1, { key: 'k' })
    const warnings = () => lines.filter(({ level }) => level === 'warn' || level === 'error')
    const walBytes = () => fs.statSync(`${path}-wal`).size
    /** Lets the run's periodic check and its retries take place. */
    const eventually = (condition: () => boolean) =>
      until(() => {
        clock.advance(500)
        return condition()
      })
    return { wal, path, open, append, warnings, walBytes, eventually }
  }

  it.each(['journal_mode = PERSIST', 'locking_mode = EXCLUSIVE'])(
    'leaves no erased row in the journal with %s',
    async pragma => {
      const { wal, path, open } = await setUp('DELETE')
      const database = open()
      database.exec(`PRAGMA ${pragma}; CREATE TABLE people (key)`)
      const model = readModel(wal, 'people', {
        database,
        tables: ['people'],
        apply: ({ key }) => database.prepare('INSERT INTO people VALUES (?)').run(key!),
        onDelete: key => database.prepare('DELETE FROM people WHERE key = ?').run(key),
      })
      const copies = () =>
        [path, `${path}-journal`].filter(
          file => fs.existsSync(file) && fs.readFileSync(file).includes('ada@example.org'),
        )
      await wal.append(1, { key: 'ada@example.org' })
      await model.catchUp()
      expect(copies()).toEqual([path])

      await wal.deleteKey('ada@example.org', 0)
      await model.catchUp()
      await model.compact()
      expect(copies()).toEqual([])
    },
  )

  /** Makes the next COMMIT throw `message`, once. */
  function failCommit(database: Database, message: string, { refusesRecord = false } = {}) {
    const exec = database.exec.bind(database)
    let hasFailed = false
    database.exec = sql => {
      const fails = hasFailed ? refusesRecord && sql.includes('INSERT') : sql === 'COMMIT'
      hasFailed ||= fails
      if (fails) throw new Error(message)
      return exec(sql)
    }
  }

  describe('after a failed sync', () => {
    /** The -wal file may have a hole on disk, so only the main file counts. */
    function safeRows({ path, open }: Awaited<ReturnType<typeof setUp>>) {
      fs.copyFileSync(path, `${path}.copy`)
      return ask(open(`${path}.copy`), 'SELECT n FROM sums')
    }

    it.each(['of its own', 'of another connection', 'that the disk did not record', 'of an earlier process'])(
      'holds retention until the commits are written again, for a failure %s',
      async kind => {
        const context = await setUp()
        const { wal, open, append, eventually } = context
        const [database, other, report] = [open(), open(), open()]
        const model = sumsIn(database, wal)
        await append().then(model.catchUp)
        report.exec(LONG_QUERY)

        if (kind === 'of its own') failCommit(database, 'disk I/O error')
        else {
          // A fresh copy of the package shares no memory with this one.
          if (kind === 'of an earlier process') vi.resetModules()
          const suite = kind === 'of an earlier process' ? await import('./read-model-suite.js') : { sumsIn }
          const failing = suite.sumsIn(other, wal, { name: 'other' })
          failCommit(other, 'disk I/O error', { refusesRecord: kind === 'that the disk did not record' })
          await expect(failing.catchUp()).rejects.toThrow('disk I/O error')
        }
        await wal.rotate()
        const running = model.run()
        await eventually(() => wal.firstIndex > 1 || /earlier sync has failed/.test(health(wal).reasons.join()))
        expect(wal.firstIndex).toBe(1)

        report.exec('COMMIT')
        await eventually(() => wal.firstIndex === 2)
        expect(safeRows(context)).toBe(1)

        // The failure is forgotten, so a query no longer holds anything.
        report.exec(LONG_QUERY)
        await append().then(() => wal.rotate())
        await eventually(() => wal.firstIndex === 3)
        await Promise.all([wal.close(), running])
      },
    )

    describe.runIf(IS_LINUX)('the main file, whose pages SQLite may not copy again,', () => {
      async function afterFailure() {
        const context = await setUp()
        // Descriptors that cannot rewrite the file, such as that of a read-only connection.
        for (const flags of ['w', 'a+', 'r']) {
          const fd = fs.openSync(context.path, flags)
          onTestFinished(() => fs.closeSync(fd))
        }
        const database = context.open()
        const model = sumsIn(database, context.wal)
        failCommit(database, 'disk I/O error')
        await expect(context.append().then(model.catchUp)).rejects.toThrow('disk I/O error')
        await model.catchUp().then(() => context.wal.rotate())
        onTestFinished(() => void vi.restoreAllMocks())
        return { ...context, database, model }
      }

      it('is written again and synced before retention continues', async () => {
        const { wal, path, model, eventually } = await afterFailure()
        const write = vi.spyOn(fs, 'writeSync')
        const fsync = vi.spyOn(fs, 'fsyncSync').mockImplementation(() => expect.fail('EIO'))
        const running = model.run()
        await eventually(() => wal.firstIndex > 1 || health(wal).reasons.join().includes('EIO'))
        expect(wal.firstIndex).toBe(1)

        fsync.mockRestore()
        await eventually(() => wal.firstIndex === 2)
        const { size, ino } = fs.statSync(path)
        expect(write).toHaveLastReturnedWith(size)
        // The descriptor is still open. Closing any would release SQLite's locks.
        const descriptors = [...new Set(write.mock.calls.map(([fd]) => fd))]
        expect(descriptors.map(fd => fs.fstatSync(fd).ino)).toEqual([ino])
        await Promise.all([wal.close(), running])
      })

      it('is left alone while another connection could copy a commit to it', async () => {
        const { wal, database, model, open, eventually } = await afterFailure()
        const [other, exec, write] = [open(), database.exec.bind(database), vi.spyOn(fs, 'writeSync')]
        database.exec = sql => {
          if (sql.startsWith('BEGIN')) other.exec('CREATE TABLE passing (n); DROP TABLE passing')
          return exec(sql)
        }
        const running = model.run()
        await eventually(() => wal.firstIndex > 1 || health(wal).reasons.join().includes('locked'))
        expect([wal.firstIndex, write.mock.calls.length]).toEqual([1, 0])

        database.exec = exec
        await eventually(() => wal.firstIndex === 2)
        await Promise.all([wal.close(), running])
      })
    })

    it('writes the commits that it finds at its start again, because a killed process has recorded nothing', async () => {
      const context = await setUp()
      const { wal, open, append, eventually } = context
      await append().then(sumsIn(open(), wal).catchUp)
      await wal.rotate()
      const running = sumsIn(open(), wal).run()
      await eventually(() => wal.firstIndex === 2)
      expect(safeRows(context)).toBe(1)
      await Promise.all([wal.close(), running])
    })
  })

  it.each([
    ['throws', () => expect.fail('disk I/O error')],
    ['returns a promise', () => Promise.resolve()],
  ])('records no failed sync if apply() %s for an entry that reads like one', async (_, apply) => {
    const { wal, open } = await setUp()
    const database = open()
    database.exec('CREATE TABLE lines (text)')
    await wal.append(1, { key: 'disk I/O error' })
    await expect(readModel(wal, 'lines', { database, tables: ['lines'], apply }).catchUp()).rejects.toThrow('I/O error')
    expect(ask(database, 'SELECT group_concat(name) FROM walrus_position')).toBe('lines')
  })

  it("can be created in the caller's transaction, and stops if that is rolled back", async () => {
    const { wal, open, append } = await setUp()
    const database = open()
    function migrate(end: string) {
      database.exec('BEGIN')
      const model = sumsIn(database, wal)
      database.exec(end)
      return model
    }
    await append()
    await walError(migrate('ROLLBACK').catchUp(), 'WAL_MISMATCH')
    expect(await migrate('COMMIT').current()).toBe(1)
  })

  it.each([true, false])("says how to restore another consumer's checkpoint (after catchUp(): %s)", async catchesUp => {
    const { wal, open, append, warnings } = await setUp()
    await Promise.all([append(), append(), append()])
    const mailer = wal.consumer('sums')
    await mailer.seek(2)
    await mailer.close()

    // The second start is an ordinary restart.
    for (const model of [sumsIn(open(), wal), sumsIn(open(), wal)]) {
      if (catchesUp) await model.catchUp()
      const stop = new AbortController()
      const running = model.run({ signal: stop.signal })
      await wal.waitForProcessed('sums', 3).then(() => stop.abort())
      await running
    }
    expect(JSON.stringify(warnings()).match(/seek\(\d+\)/g)).toEqual(['seek(2)'])
  })

  it('starts beside a long query without a warning, and lets retention delete', async () => {
    const { wal, open, append, warnings, eventually } = await setUp()
    const model = sumsIn(open(), wal)
    open().exec(LONG_QUERY)
    await append().then(() => wal.rotate())
    const running = model.run()
    await eventually(() => wal.firstIndex === 2)
    await Promise.all([wal.close(), running])
    expect(warnings()).toEqual([])
  })

  describe.each([
    ['WAL', 'BEGIN IMMEDIATE'],
    ['DELETE', 'BEGIN EXCLUSIVE'],
    ['DELETE', LONG_QUERY],
  ])('with the journal mode %s, beside "%s"', (journalMode, lock) => {
    // The lock's holder is in this thread, so a wait inside SQLite would outlast the test.
    it.each(['run', 'catchUp'] as const)('%s() waits without blocking the event loop', async call => {
      const { wal, open, append, warnings } = await setUp(journalMode)
      const [database, other] = [open(), open()]
      database.exec('PRAGMA busy_timeout = 40000')
      const model = sumsIn(database, wal)
      await append()
      other.exec(lock)
      const working = model[call]()
      await turns(30)
      expect(ask(database, 'PRAGMA busy_timeout')).toBe(40_000)

      other.exec('COMMIT')
      await (call === 'run' ? wal.waitForProcessed('sums', 1) : working)
      expect([model.stored(), warnings()]).toEqual([1, []])
      await Promise.all([wal.close(), working])
    })

    it('catchUp() rejects after the busy timeout', async () => {
      const { wal, open, append } = await setUp(journalMode)
      const database = open()
      database.exec('PRAGMA busy_timeout = 5')
      const model = sumsIn(database, wal)
      open().exec(lock)
      await expect(append().then(model.catchUp)).rejects.toThrow('database is locked')
    })
  })

  it.each(['fts5(t)', "fts5(t, content='')", "fts5(t, content='', columnsize=0)", 'fts3(t)', "FTS4(t, content='')"])(
    'takes only an empty %s',
    async module => {
      const { wal, open, append } = await setUp()
      const database = open()
      database.exec(`CREATE VIRTUAL TABLE search USING ${module}`)
      const apply = () => database.exec("INSERT INTO search (rowid, t) VALUES (1, 'tea')")
      const define = () => readModel(wal, 'search', { database, tables: ['search'], apply })
      await append().then(define().catchUp)
      database.exec('DROP TABLE walrus_position')
      expect(define).toThrow('has rows')
    },
  )

  it('leaves the lock free after each time slice, for longer than a waiting read model sleeps', async () => {
    const { wal, open, append } = await setUp()
    const database = open()
    database.exec('PRAGMA busy_timeout = 40000; CREATE TABLE rebuilt (n)')
    const events: string[] = []
    function apply() {
      events.push('transaction')
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 55)
      setTimeout(() => events.push('waiter'), 3)
    }
    await Promise.all([append(), append(), append()])
    await readModel(wal, 'rebuilt', { database, tables: ['rebuilt'], apply }).catchUp()
    expect(events.slice(0, 5)).toEqual(['transaction', 'waiter', 'transaction', 'waiter', 'transaction'])
  })

  it('rebuilds under a new name in another file, while a write holds the old one', async () => {
    const { wal, path, open, append } = await setUp()
    const old = sumsIn(open(), wal)
    await append().then(old.catchUp).then(append)
    open().exec('BEGIN IMMEDIATE')
    const database = open(`${path}.next`)
    database.exec('CREATE TABLE sums (n)')
    const apply = () => database.exec('INSERT INTO sums VALUES (1)')
    await readModel(wal, 'sums-2', { database, tables: ['sums'], apply }).catchUp()
    expect([old.stored(), ask(database, 'SELECT count(*) FROM sums')]).toEqual([1, 2])
  })

  it('says to rebuild the view if apply() has committed its rows without the position', async () => {
    const { wal, open, append } = await setUp()
    const database = open()
    database.exec('CREATE TABLE lines (text)')
    const apply = () => void database.exec("INSERT INTO lines VALUES ('one'); COMMIT")
    const model = readModel(wal, 'lines', { database, tables: ['lines'], apply })
    await append()
    await expect(model.catchUp()).rejects.toThrow(/If it has committed.*rebuild the view/)
    expect(ask(database, 'SELECT count(*) FROM lines')).toBe(1)
  })

  it('backs off if a lock has rolled back its work, instead of repeating that at every poll', async () => {
    const { wal, open, append } = await setUp('DELETE')
    const [database, reader] = [open(), open()]
    database.exec('PRAGMA busy_timeout = 40000; CREATE TABLE lines (text)')
    let attempts = 0
    function apply() {
      if (++attempts === 6) setTimeout(() => reader.exec('COMMIT'), 80)
    }
    const model = readModel(wal, 'lines', { database, tables: ['lines'], apply })
    reader.exec('BEGIN; SELECT * FROM lines')
    await append().then(model.catchUp)
    expect(attempts).toBe(7)
  })

  it('neither locks nor checkpoints an attached database', async () => {
    const { wal, path, open, append } = await setUp()
    const [database, other] = [open(), open(`${path}.other`)]
    other.exec('CREATE TABLE accounts (id); BEGIN IMMEDIATE')
    database.exec(`ATTACH '${path}.other' AS other`)
    const model = sumsIn(database, wal)
    await append().then(model.compact)
    expect(model.stored()).toBe(1)
  })

  it('lets retention delete beside a database that is attached read-only', async () => {
    const { wal, path, open, append, warnings, eventually } = await setUp()
    const database = open()
    open(`${path}.other`).exec('CREATE TABLE accounts (id)')
    // better-sqlite3 does not accept URIs by default, so the file's mode has to do for it.
    fs.chmodSync(`${path}.other`, 0o444)
    database.exec(`ATTACH '${'isOpen' in database ? `file:${path}.other?mode=ro` : `${path}.other`}' AS other`)
    const running = sumsIn(database, wal).run()
    await append().then(() => wal.rotate())
    await eventually(() => wal.firstIndex === 2 || warnings().length > 0)
    await Promise.all([wal.close(), running])
    expect(warnings()).toEqual([])
  })

  it('does not take the position of an attached database when its own is dropped', async () => {
    const { wal, path, open, append } = await setUp()
    const database = open()
    const model = sumsIn(database, wal)
    await append().then(sumsIn(open(`${path}.other`), wal).catchUp)
    database.exec(`ATTACH '${path}.other' AS other; DROP TABLE main.walrus_position`)
    await walError(model.catchUp(), 'WAL_MISMATCH')
  })

  it('refuses a virtual table whose rows it cannot check', async () => {
    const { wal, open } = await setUp()
    const database = open()
    database.exec('CREATE VIRTUAL TABLE words USING fts3tokenize(simple)')
    const define = async () => readModel(wal, 'words', { database, tables: ['words'], apply() {} })
    await walError(define(), 'WAL_UNSUPPORTED')
  })

  it('erases the values that ANALYZE has sampled from an index', async () => {
    const { wal, path, open } = await setUp()
    const database = open()
    database.exec('CREATE TABLE orders (email); CREATE INDEX by_email ON orders (email)')
    const model = readModel(wal, 'orders', {
      database,
      tables: ['orders'],
      apply: ({ key }) => database.prepare('INSERT INTO orders VALUES (?)').run(key!),
      onDelete: key => database.prepare('DELETE FROM orders WHERE email = ?').run(key),
    })
    await wal.appendEntries(['ada@', 'bob@'].map(key => ({ key, data: 1 }))).then(model.catchUp)
    database.exec('ANALYZE') // Only better-sqlite3 takes samples.
    await wal.deleteKey('ada@', 0).then(model.compact)
    expect(['ada@', 'bob@'].map(key => fs.readFileSync(path).includes(key))).toEqual([false, true])
  })

  describe('the -wal file', () => {
    it.each(['BEGIN IMMEDIATE', LONG_QUERY])('is emptied by compact() after "%s", while appends go on', async lock => {
      const { wal, open, append } = await setUp()
      const [database, other] = [open(), open()]
      database.exec('PRAGMA busy_timeout = 20000')
      const model = sumsIn(database, wal)
      other.exec(lock)
      const compacting = model.compact()
      await turns(10)
      // If this were applied meanwhile, overlapping queries could keep the file in use for ever.
      const catchingUp = append().then(model.catchUp)
      await wal.sync().then(() => turns(10))
      expect([model.stored(), ask(database, 'PRAGMA busy_timeout')]).toEqual([0, 20_000])

      other.exec('COMMIT')
      await Promise.all([compacting, catchingUp])
      expect(model.stored()).toBe(1)
    })

    it('is reported while a query makes it grow, and emptied afterwards although the log is quiet', async () => {
      const { wal, path, open, append, warnings, walBytes, eventually } = await setUp()
      const report = open()
      await append().then(() => wal.rotate())
      const running = sumsIn(open(), wal).run()
      await eventually(() => wal.firstIndex === 2) // The first sync empties the file in any case.
      report.exec(LONG_QUERY)
      for (const mebibytes of [33, 33, 34, 35, 70]) {
        fs.truncateSync(`${path}-wal`, mebibytes << 20) // SQLite ignores what follows its last commit.
        await wal.waitForProcessed('sums', await append())
      }
      expect(warnings()).toMatchObject([34, 70].map(size => ({ level: 'warn', consumer: 'sums', bytes: size << 20 })))

      report.exec('COMMIT')
      await eventually(() => walBytes() < 1 << 20)
      await Promise.all([wal.close(), running])
    })

    it('stops growing before it fills the disk', async () => {
      const { wal, path, open, append, walBytes } = await setUp()
      const [model, report] = [sumsIn(open(), wal), open()]
      report.exec(LONG_QUERY)
      fs.truncateSync(`${path}-wal`, 6 << 20)
      const statfs = vi.spyOn(fs, 'statfsSync').mockReturnValue({ blocks: 11, bavail: 5, bsize: 1 << 20 } as never)
      onTestFinished(() => statfs.mockRestore())
      await walError(append().then(model.catchUp), 'WAL_NO_SPACE')

      report.exec('COMMIT')
      expect([await model.current(), walBytes() < 1 << 20]).toEqual([1, true])
    })

    it('is emptied when a commit finds the disk full', async () => {
      const { wal, open, append, walBytes } = await setUp()
      const database = open()
      const model = sumsIn(database, wal)
      failCommit(database, 'database or disk is full')
      await expect(append().then(model.catchUp)).rejects.toThrow('disk is full')
      expect([walBytes(), await model.current()]).toEqual([0, 1])
    })
  })
}
