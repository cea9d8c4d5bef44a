// A read model beside other connections and on a failing disk, for one driver that supports WAL mode with shared memory.
import fs from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { health, json } from '../../src/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { turns, until, walError } from '../helpers/waiting.js'
import { type Database, sumsIn } from './read-model-suite.js'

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

  describe('the -wal file', () => {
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
