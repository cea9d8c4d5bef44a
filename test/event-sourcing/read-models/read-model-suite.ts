import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FollowLog } from '../../../src/file-backend/following/follower.js'
import { followWal, json, type ReadableWal, type ReadModelOptions, readModel, type Wal } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import type { Database } from '../../helpers/projections/sqlite-drivers.js'
import { flipBit } from '../../helpers/small-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { turns, walError } from '../../helpers/waiting.js'

type Options = Partial<ReadModelOptions<number>> & {
  name?: string
  table?: string
  afterApply?: (index: number) => unknown
}

/** Sums the entries of each key that starts with 'k'. */
export function sumsIn(
  database: Database,
  wal: ReadableWal<number>,
  { name = 'sums', table = name, afterApply, ...options }: Options = {},
) {
  database.exec(`CREATE TABLE IF NOT EXISTS ${table} (key TEXT PRIMARY KEY, n INTEGER)`)
  const add = database.prepare(`INSERT INTO ${table} VALUES (?, ?) ON CONFLICT DO UPDATE SET n = n + excluded.n`)
  const select = database.prepare(`SELECT n FROM ${table} WHERE key = ?`)
  const model = readModel(wal, name, {
    database,
    tables: [table],
    keyPrefix: 'k',
    apply({ index, key, data }) {
      add.run(key!, data)
      return afterApply?.(index)
    },
    ...options,
  })
  const stored = (key = 'k') => (select.get(key) as { n: number } | undefined)?.n ?? 0
  return { ...model, stored, current: (key = 'k') => model.catchUp().then(() => stored(key)) }
}

export function readModelSuite(connect: (path: string) => Database): void {
  let root: string
  let databases: Database[]
  beforeEach(() => {
    root = tempDirectory('read-model')
    databases = []
  })
  afterEach(() => {
    for (const database of databases) database.close()
    rmSync(root, { recursive: true, force: true })
  })
  const track = closeAfterEach(() => undefined)

  const encoding = json<number>()
  const open = async (options: LogOptions = {}, fs = new SimulatedFileSystem()) =>
    track(await openLog(fs, { ...options, encoding }))
  const fill = (wal: Pick<Wal<number>, 'appendBatch'>, count: number, key = 'k') =>
    wal.appendBatch(new Array<number>(count).fill(1), { key })

  function sums(wal: ReadableWal<number>, { file = 'view.db', ...options }: Options & { file?: string } = {}) {
    const database = connect(join(root, file))
    databases.push(database)
    database.exec('PRAGMA synchronous = OFF')
    return sumsIn(database, wal, options)
  }

  it('applies the entries with the prefix once, whichever connection catches up', async () => {
    const wal = await open()
    const views = [sums(wal), sums(wal), sums(wal)]
    expect(await views[0]!.current()).toBe(0)

    for (let round = 1; round <= 5; round++) {
      await Promise.all([fill(wal, 3000), fill(wal, 5, 'other'), fill(wal, 3000)])
      expect(await Promise.all(views.map(view => view.current()))).toEqual(views.map(() => 6000 * round))
    }
    expect(sums(wal).stored('other')).toBe(0)
  })

  it('goes on to the new value of a key that is replaced and compacted during the call', async () => {
    const wal = await open({ sync: 'never' })
    await fill(wal, 3)
    // catchUp() syncs after it has chosen its range, and before it reads.
    vi.spyOn(internalsOf(wal)!.log.writer!, 'syncCommitted').mockImplementationOnce(async () => {
      await wal.append(7, { key: 'k', deletes: 'earlier' })
      await wal.compact()
    })
    expect(await sums(wal).current()).toBe(7)
  })

  it('covers a write that is acknowledged while an earlier call runs', async () => {
    const wal = await open()
    const view = sums(wal)
    await Promise.all(
      Array.from({ length: 30 }, async (_, i) => {
        await turns(i)
        const { version } = await fill(wal, 500)
        expect(await view.current()).toBeGreaterThanOrEqual(version)
      }),
    )
  })

  it('never commits a part of a batch, however large', async () => {
    const wal = await open()
    const data = Array.from({ length: 3000 }, () => 1)
    for (let i = 0; i < 3; i++) await wal.appendBatch(data, { key: 'k', headers: { padding: 'x'.repeat(1000) } })

    let failsAt = 5999
    const view = sums(wal, { afterApply: index => expect(index).not.toBe(failsAt) })
    await expect(view.catchUp()).rejects.toThrow()
    expect(view.stored()).toBe(3000)
    failsAt = 0
    expect(await view.current()).toBe(9000)
  })

  it.each([
    ['takes all batches that it can', 0, [3000]],
    ['of a slow apply ends with a batch, and lets the event loop turn', 0.04, [1500, 1500]],
  ])('a transaction %s', async (_, msPerEntry, expected) => {
    const wal = await open()
    for (let i = 0; i < 10; i++)
      await wal.appendBatch(new Array(300).fill(1), { key: 'k', headers: { pad: 'x'.repeat(99) } })

    let now = 0
    const clock = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
    onTestFinished(() => clock.mockRestore())
    const entriesPerTurn: number[] = []
    let count = 0
    const afterApply = () => {
      now += msPerEntry
      if (count++ > 0) return
      setImmediate(() => {
        entriesPerTurn.push(count)
        count = 0
      })
    }
    await sums(wal, { afterApply }).catchUp()
    await turns(1)
    expect(entriesPerTurn).toEqual(expected)
  })

  it('rolls back an apply that returns a promise', async () => {
    const wal = await open()
    await fill(wal, 2)
    const view = sums(wal, { afterApply: () => Promise.reject(new Error('late')) })
    await expect(view.catchUp()).rejects.toThrow(/must be synchronous/)
    expect(view.stored()).toBe(0)
  })

  it('never starts a lazy query that apply returns', async () => {
    const wal = await open()
    await fill(wal, 2)
    const then = vi.fn()
    // Some libraries extend Promise, and start their work in then() too.
    class LazyPromise extends Promise<void> {
      constructor() {
        super(resolve => resolve())
      }
    }
    for (const query of [{ then }, Object.assign(new LazyPromise(), { then })]) {
      const view = sums(wal, { afterApply: () => query })
      await expect(view.catchUp()).rejects.toThrow(/entry 1 of key 'k'.*\.run\(\)/)
    }
    await turns(1)
    expect(then).not.toHaveBeenCalled()
  })

  it('never calls an async function, which would write after the rollback', async () => {
    const wal = await open()
    await fill(wal, 2)
    let calls = 0
    await expect(sums(wal, { apply: async () => calls++ }).catchUp()).rejects.toThrow(/must be synchronous/)
    expect(calls).toBe(0)
  })

  it('names the entry for which apply fails', async () => {
    const wal = await open()
    await fill(wal, 2)
    await fill(wal, 2, 'k2')
    const cause = new Error('UNIQUE constraint failed')
    const afterApply = (index: number) => {
      if (index === 3) throw cause
    }
    const message = "apply() failed at entry 3 of key 'k2': UNIQUE constraint failed"
    await expect(sums(wal, { afterApply }).catchUp()).rejects.toMatchObject({ message, index: 3, key: 'k2', cause })
  })

  it('escapes the key in that message', async () => {
    const wal = await open()
    await fill(wal, 1, 'k\n2')
    const afterApply = () => JSON.parse('{')
    await expect(sums(wal, { afterApply }).catchUp()).rejects.toThrow(String.raw`of key 'k\n2'`)
  })

  it('refuses an asynchronous driver', async () => {
    const wal = await open()
    await fill(wal, 1)
    const later = () => Promise.reject(new Error('late'))
    const statement = { get: () => undefined, run() {} }
    const drivers = [
      { exec: later, prepare: () => expect.fail('no such table') },
      { exec() {}, prepare: later },
      { exec() {}, prepare: () => ({ ...statement, get: later }) },
      { exec() {}, prepare: () => ({ ...statement, run: later }) },
      { exec() {}, prepare: () => ({ ...statement, get: () => statement }) },
    ]
    for (const database of drivers) {
      const catchUp = async () =>
        readModel(wal, 'sums', { database: database as never, tables: ['sums'], apply() {} }).catchUp()
      await expect(catchUp()).rejects.toThrow(/asynchronous driver/)
    }
  })

  it('refuses a driver that returns rows as arrays at the first start', async () => {
    const wal = await open()
    const real = connect(':memory:')
    databases.push(real)
    real.exec('CREATE TABLE sums (total)')
    const database = {
      exec: (sql: string) => real.exec(sql),
      prepare: (sql: string) => ({
        run: (...values: string[]) => real.prepare(sql).run(...values),
        get(...values: string[]) {
          const row = real.prepare(sql).get(...values)
          return row && Object.values(row)
        },
      }),
    }
    expect(() => readModel(wal, 'sums', { database: database as never, tables: ['sums'], apply() {} })).toThrow(
      'rows as arrays',
    )
  })

  it('skips nothing if apply hides an error that has rolled the transaction back', async () => {
    const wal = await open()
    await fill(wal, 5)
    let failsAt = 3
    const view = sums(wal, { afterApply: index => index === failsAt && databases[0]!.exec('ROLLBACK') })
    await expect(view.catchUp()).rejects.toThrow()
    failsAt = 0
    expect(await view.current()).toBe(5)
  })

  it('does not miss entries that another connection has applied before they were truncated', async () => {
    const wal = await open()
    const [slow, fast] = [sums(wal), sums(wal)]
    await fill(wal, 10)
    vi.spyOn(wal, 'catchUp').mockImplementationOnce(async () => {
      await fast.catchUp()
      await wal.truncateBefore(11, { keepHeld: false })
      return wal.catchUp()
    })
    expect(await slow.current()).toBe(10)
  })

  it('continues on a follower if another connection has applied the entries that are deleted during the read', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open({}, fs)
    await fill(wal, 10)
    await wal.rotate()
    const follower = track(await followWal(directory, { encoding, fileSystem: fs, pollIntervalMs: 1e6 }))
    const [slow, fast] = [sums(follower), sums(wal)]
    vi.spyOn(follower, 'catchUp').mockImplementationOnce(async () => {
      await fast.catchUp()
      await wal.truncateBefore(11, { keepHeld: false })
    })
    // The read finds its segment missing, and gives up before the follower has seen the new firstIndex.
    const log = internalsOf(follower)!.log as FollowLog<number>
    const retry = vi.spyOn(log, 'shouldRetryRead').mockResolvedValue(false)

    expect(await slow.current()).toBe(10)
    expect(retry).toHaveBeenCalled()
  })

  it('refuses a truncated or foreign history, and builds a new file', async () => {
    const wal = await open()
    const view = sums(wal)
    await fill(wal, 10)
    await view.catchUp()

    await wal.truncateAfter(5)
    expect(await walError(view.catchUp(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
    expect(await sums(wal, { file: 'cut.db' }).current()).toBe(5)
    await fill(wal, 20)
    expect(await walError(view.catchUp(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
    expect(await sums(wal, { file: 'new.db' }).current()).toBe(25)

    const other = await open()
    await fill(other, 30)
    expect(await walError(sums(other).catchUp(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
  })

  it('is right or refuses if a truncation overlaps with a call', async () => {
    for (let delay = 0; delay < 6; delay++) {
      const wal = await open()
      const view = sums(wal, { file: `${delay}.db` })
      for (let i = 0; i < 4; i++) await fill(wal, 3000)
      const catchingUp = view.catchUp().catch(error => expect(error).toMatchObject({ lost: 'after' }))
      await turns(delay)
      await wal.truncateAfter(7000)
      await wal.appendBatch(new Array(5000).fill(2), { key: 'k' })
      await catchingUp
      expect([17_000, 'after']).toContain(await view.current().catch(error => error.lost))
    }
  })

  it('refuses a view of another history, and continues at a position set by hand', async () => {
    const wal = await open()
    const view = sums(wal)
    await fill(wal, 10)
    await view.catchUp()
    await wal.truncateAfter(5)
    await expect(view.catchUp()).rejects.toThrow('#recover-a-view')

    await wal.truncateBefore(3, { keepHeld: false })
    const { message } = await walError(view.catchUp(), 'WAL_TRUNCATED')
    expect(message).toMatch(/starts at 3.*Keep the view/)
    expect(message).not.toContain('Rebuild')

    // The guide's way to keep the view.
    await fill(wal, 2)
    databases[0]!.prepare('UPDATE walrus_position SET position = ?').run(await wal.entryId(5))
    expect(await view.current()).toBe(12)
  })

  it("needs from: 'start' for a log with a startIndex, which may be the copy of a trimmed log", async () => {
    const wal = await open({ startIndex: 1000 })
    const refusal = { code: 'WAL_TRUNCATED', lost: 'before', firstIndex: 1, lastIndex: 999 }
    await expect(sums(wal).catchUp()).rejects.toMatchObject(refusal)
    await fill(wal, 3)
    await expect(sums(wal).catchUp()).rejects.toMatchObject(refusal)
    expect(await sums(wal, { from: 'start' }).current()).toBe(3)

    await fill(wal, 2)
    expect(await sums(wal).current()).toBe(5)
  })

  it("needs from: 'start' for a log without its first entries, and never skips later", async () => {
    const wal = await open()
    await fill(wal, 10)
    await wal.truncateBefore(3, { keepHeld: false })
    expect(await walError(sums(wal).catchUp(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })

    const view = sums(wal, { from: 'start' })
    expect(await view.current()).toBe(8)
    await wal.truncateBefore(11, { keepHeld: false })
    await fill(wal, 2)
    expect(await view.current()).toBe(10)
    await fill(wal, 2)
    await wal.truncateBefore(15, { keepHeld: false })
    const error = await walError(view.catchUp(), 'WAL_TRUNCATED')
    expect(error).toMatchObject({ lost: 'before', message: expect.stringContaining('Keep the view') })
  })

  it("refuses a lost view with from: 'start' that only used catchUp(), until deleteConsumer()", async () => {
    const fs = new SimulatedFileSystem()
    const first = await open({}, fs)
    await fill(first, 10)
    await first.truncateBefore(3)
    expect(await sums(first, { file: 'lost.db', from: 'start' }).current()).toBe(8)
    expect(await sums(first, { file: 'exact.db', from: 'start' }).current()).toBe(8)
    await first.truncateBefore(6)
    await first.close()

    const wal = await open({}, fs)
    const follower = track(await followWal(directory, { encoding, fileSystem: fs }))
    for (const log of [follower, wal]) {
      const error = await walError(sums(log, { from: 'start' }).catchUp(), 'WAL_TRUNCATED')
      expect(error.message).toMatch(/has run before.*deleteConsumer\('sums'\)/)
    }
    await wal.deleteConsumer('sums')
    expect(await sums(wal, { from: 'start' }).current()).toBe(5)
  })

  it("refuses a lost view with from: 'start' that only a follower has run", async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open({}, fs)
    await fill(wal, 10)
    const follower = track(await followWal(directory, { encoding, fileSystem: fs }))
    expect(await sums(follower, { file: 'lost.db', from: 'start' }).current()).toBe(10)
    await wal.truncateBefore(6)

    const error = await walError(sums(follower, { from: 'start' }).catchUp(), 'WAL_TRUNCATED')
    expect(error.message).toContain('has run before')
    await wal.deleteConsumer('sums')
    expect(await sums(follower, { from: 'start' }).current()).toBe(5)
  })

  it("refuses run() of a lost view with from: 'start' that only used catchUp(), until deleteConsumer()", async () => {
    const wal = await open()
    async function runToEnd(file: string): Promise<number> {
      const view = sums(wal, { file, from: 'start' })
      databases.at(-1)!.exec('PRAGMA synchronous = NORMAL')
      const stopping = new AbortController()
      const running = view.run({ signal: stopping.signal })
      await Promise.race([running, wal.waitForProcessed('sums', 10)])
      stopping.abort()
      await running
      return view.stored()
    }
    await fill(wal, 10)
    expect(await sums(wal, { file: 'lost.db', from: 'start' }).current()).toBe(10)
    await wal.truncateBefore(6)

    const error = await walError(runToEnd('refused.db'), 'WAL_TRUNCATED')
    expect(error.message).toMatch(/has run before.*deleteConsumer\('sums'\)/)
    await wal.deleteConsumer('sums')
    expect(await sums(wal, { file: 'exact.db', from: 'start' }).current()).toBe(5)
    // The log has every entry since that new start.
    expect(await runToEnd('rebuilt.db')).toBe(5)
  })

  it.each([':memory:', ''])("builds a view with from: 'start' in the database '%s' anew each time", async path => {
    const wal = await open()
    function countInTemporaryView(): Promise<number> {
      const database = connect(path)
      databases.push(database)
      return sumsIn(database, wal, { from: 'start' }).current()
    }
    await fill(wal, 10)
    expect(await countInTemporaryView()).toBe(10)
    await wal.truncateBefore(3)
    expect(await countInTemporaryView()).toBe(8)

    // A file of the same name is still new, and its record does not concern the others.
    expect(await sums(wal, { from: 'start' }).current()).toBe(8)
    await wal.truncateBefore(6)
    expect(await countInTemporaryView()).toBe(5)
  })

  it.runIf(CAN_SHARE)("refuses a lost view with from: 'start' that only used catchUp() on a shared log", async () => {
    const owning = deferred<Wal<number>>()
    const wal = track(await shareWal(join(root, 'log'), { encoding, onOwner: owned => owning.resolve(owned) }))
    const owned = await owning.promise
    await fill(wal, 10)
    expect(await sums(wal, { file: 'lost.db', from: 'start' }).current()).toBe(10)
    await owned.truncateBefore(6)
    await expect.poll(() => internalsOf(wal)!.log.firstIndex).toBe(6)
    await walError(sums(wal, { from: 'start' }).catchUp(), 'WAL_TRUNCATED')
    await owned.deleteConsumer('sums')
    expect(await sums(wal, { from: 'start' }).current()).toBe(5)
  })

  it("does not take a view with from: 'start' for a lost one if it has never applied an entry", async () => {
    const wal = await open()
    const view = sums(wal, { from: 'start' })
    expect(await view.current()).toBe(0)
    await fill(wal, 10)
    await wal.truncateBefore(6)
    expect(await view.current()).toBe(5)
  })

  it('answers if the disk has no space to record its start, and records it at the next call', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open({}, fs)
    await fill(wal, 10)
    const view = sums(wal, { file: 'lost.db', from: 'start' })
    fs.capacityBytes = 0
    expect(await view.current()).toBe(10)
    fs.capacityBytes = Infinity
    await view.catchUp()
    await wal.truncateBefore(6)
    await walError(sums(wal, { from: 'start' }).catchUp(), 'WAL_TRUNCATED')
  })

  it("builds from what is left with from: 'start', if the first entries are removed during the read", async () => {
    const wal = await open({ sync: 'never' })
    await fill(wal, 10)
    // The call syncs the log after it has chosen where to start.
    const { log } = internalsOf(wal)!
    vi.spyOn(log.writer!, 'syncCommitted').mockImplementationOnce(() => wal.truncateBefore(4, { keepHeld: false }))
    expect(await sums(wal, { from: 'start' }).current()).toBe(7)
  })

  it("reaches a summary that replaces every entry during the first read from 'start'", async () => {
    const wal = await open({ sync: 'never' })
    await fill(wal, 10)
    const { log } = internalsOf(wal)!
    vi.spyOn(log.writer!, 'syncCommitted').mockImplementationOnce(async () => {
      await wal.truncateBefore(await wal.append(10, { key: 'k' }), { keepHeld: false })
    })
    expect(await sums(wal, { from: 'start' }).current()).toBe(10)
  })

  it('continues after reset() only if it has applied exactly the entries before the next index', async () => {
    const wal = await open()
    const [behind, current] = [sums(wal, { file: 'behind.db' }), sums(wal)]
    await fill(wal, 5)
    await behind.catchUp()
    await fill(wal, 5)
    await current.catchUp()

    await wal.reset(11)
    await fill(wal, 2)
    expect(await current.current()).toBe(12)
    expect(await walError(behind.catchUp(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
    expect(await sums(wal, { file: 'new.db', from: 'start' }).current()).toBe(2)

    await wal.reset(12)
    await fill(wal, 5)
    expect(await walError(current.catchUp(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
  })

  it('misses no entry that follows a reset() below the startIndex', async () => {
    const wal = await open({ startIndex: 1000 })
    await fill(wal, 3)
    await wal.reset(500)
    await fill(wal, 4)
    expect(await sums(wal, { from: 'start' }).current()).toBe(4)
  })

  it('passes the gap of a salvage only with skipGaps, and continues a database that has the lost entry', async () => {
    const fs = new SimulatedFileSystem()
    const damaged = await open({}, fs)
    for (const data of [1, 20_202_020, 300]) await damaged.append(data, { key: 'k' })
    await sums(damaged, { file: 'old.db' }).catchUp()
    const { path } = damaged.segments()[0]!
    await damaged.close()
    flipBit(fs, path, fs.contents(path).indexOf('20202020'))
    await repairWal(directory, { strategy: 'salvage', dryRun: false, output: '/repaired', fileSystem: fs })

    const wal = await open({ directory: '/repaired' }, fs)
    await wal.append(4000, { key: 'k' })
    expect(await walError(sums(wal).catchUp(), 'WAL_CORRUPT')).toMatchObject({ kind: 'gap' })
    expect(await sums(wal, { skipGaps: true }).current()).toBe(4301)
    const old = sums(wal, { file: 'old.db' })
    expect(await old.current()).toBe(20_206_321)
  })

  it('passes neither a deletion nor the erased entries to apply', async () => {
    const wal = await open()
    await fill(wal, 10)
    await wal.deleteKey('k', 1000)
    await wal.compact()
    await fill(wal, 2)
    expect(await sums(wal, { onDelete() {} }).current()).toBe(2)
  })

  it('tells of a deletion that was erased by the firstVersion of the next entry', async () => {
    const wal = await open()
    const received: unknown[] = []
    const view = sums(wal, { apply: ({ data, firstVersion }) => received.push([data, firstVersion]) })
    await wal.append(1, { key: 'k' })
    await view.catchUp()
    await wal.deleteKey('k', 2000)
    await wal.append(3, { key: 'k' })
    await wal.compact()
    await view.catchUp()
    expect(received).toEqual([
      [1, undefined],
      [3, 3],
    ])
  })

  it('calls onDelete before apply for every firstVersion in the prefix, and keeps deleteKey() from apply', async () => {
    const wal = await open()
    const calls: unknown[] = []
    const view = sums(wal, { apply: ({ data }) => calls.push(data), onDelete: key => calls.push(key) })
    await wal.append(1, { key: 'k' })
    await wal.append(2, { key: 'k', deletes: 'earlier' })
    await wal.deleteKey('other', 0)
    await wal.deleteKey('k', 0)
    await view.catchUp()
    expect(calls.splice(0)).toEqual([1, 'k', 2, 'k'])

    await wal.deleteKey('k', 2000)
    await wal.append(3, { key: 'k' })
    await wal.compact()
    await view.catchUp()
    expect(calls).toEqual(['k', 3])
  })

  it.each([
    [() => JSON.parse('{'), /^onDelete\(\) failed at entry 2 of key 'k'/],
    [() => Promise.resolve(), /^onDelete\(\) must be synchronous, but returned a promise/],
    [async () => undefined, /^onDelete\(\) must be synchronous, but is an async function/],
  ])('applies nothing if onDelete throws or is asynchronous (case %#)', async (onDelete, message) => {
    const wal = await open()
    await wal.appendEntries([
      { data: 1, key: 'k' },
      { data: 2, key: 'k', deletes: 'earlier' },
    ])
    const view = sums(wal, { onDelete })
    await expect(view.compact()).rejects.toThrow(message)
    expect(view.stored()).toBe(0)
  })

  it('stops at a deletion without onDelete, and continues once it has one', async () => {
    const wal = await open()
    const view = sums(wal)
    await fill(wal, 1).then(view.catchUp)
    await wal.deleteKey('k', 0)
    const refusal = { code: 'WAL_UNSUPPORTED', index: 2, message: expect.stringContaining("'onDelete'") }
    await expect(view.catchUp()).rejects.toMatchObject(refusal)
    await expect(view.compact()).rejects.toMatchObject(refusal)

    const onDelete = vi.fn()
    await sums(wal, { onDelete }).catchUp()
    expect(onDelete.mock.calls).toEqual([['k']])
  })

  it("stays valid after a power loss with sync: 'never'", async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open({ sync: 'never' }, fs)
    await fill(wal, 10)
    await sums(wal).catchUp()
    expect(await sums(await open({}, fs.crashImage({ seed: 0 }))).current()).toBe(10)
  })

  it('catches up while a full disk pauses the log', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open({ sync: 'never' }, fs)
    await fill(wal, 10)
    fs.capacityBytes = fs.usedBytes
    fill(wal, 50_000).catch(() => undefined)
    await new Promise(resolve => wal.once('pause', resolve))
    expect(await sums(wal).current()).toBe(10)
  })

  it.runIf(CAN_SHARE)('reads its own writes on a shared log and on a follower', async () => {
    const path = join(root, 'log')
    const owner = track(await shareWal(path, { encoding }))
    await fill(owner, 1)
    const worker = track(await shareWal(path, { encoding }))
    const views = [sums(owner), sums(worker), sums(track(await followWal(path, { encoding })))]
    for (let i = 0; i < 12; i++) {
      const { version } = await fill(i % 2 ? owner : worker, 1)
      expect(await views[i % 3]!.current()).toBe(version)
    }
  })

  it('checks its arguments', async () => {
    const wal = await open()
    expect(() => sums(wal, { name: 'a/b', table: 'sums' })).toThrow("'name'")
    expect(() => sums({} as never)).toThrow(/expects a log/)
    for (const options of [
      { database: {} },
      { tables: [] },
      { apply: undefined },
      { onDelete: 1 },
      { keyPrefix: '' },
      { from: 5 },
    ])
      expect(() => sums(wal, options as never)).toThrow(`'${Object.keys(options)}'`)
  })
}
