// What a read model's run() adds to project(), for one driver. project.test.ts covers what the two share.
import { once } from 'node:events'
import { copyFileSync, rmSync, statSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { resize } from '../../../src/common/tuning.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, json, type Wal } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import type { Database } from '../../helpers/projections/sqlite-drivers.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { until, walError } from '../../helpers/waiting.js'
import { sumsIn } from './read-model-suite.js'

const encoding = json<number>()
const fill = (wal: Pick<Wal<number>, 'appendBatch'>, count: number, key = 'k') =>
  wal.appendBatch(new Array<number>(count).fill(1), { key })
const ask = (database: Database, sql: string) => Object.values(database.prepare(sql).get() as object)[0]

export function runSuite(connect: (path: string) => Database): void {
  let root: string
  let cleanups: (() => unknown)[]
  beforeEach(() => {
    root = tempDirectory('read-model-run')
    cleanups = []
  })
  afterEach(async () => {
    // The logs were opened first, and closing them ends the runs.
    for (const cleanup of cleanups)
      await Promise.resolve()
        .then(cleanup)
        .catch(() => undefined)
    rmSync(root, { recursive: true, force: true })
  })

  async function open(options: LogOptions = {}, fs: SimulatedFileSystem | string = new SimulatedFileSystem()) {
    const wal = await openLog(fs, { ...options, encoding })
    cleanups.unshift(() => wal.close())
    return wal
  }

  /** Exclusive locking lets the WebAssembly driver use WAL mode, for which it has no shared memory. */
  function openDatabase(pragmas = '', file = 'view.db') {
    const database = connect(join(root, file))
    cleanups.push(() => database.close())
    database.exec(`PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; ${pragmas}`)
    return database
  }

  /** A database that knows how much of its write-ahead log SQLite has synced. */
  function withPowerLoss() {
    const real = openDatabase('PRAGMA wal_autocheckpoint = 0')
    const size = () => statSync(join(root, 'view.db-wal'), { throwIfNoEntry: false })?.size ?? 0
    const syncedSizes: number[] = []
    function exec(sql: string) {
      const before = size()
      real.exec(sql)
      if (sql === 'COMMIT' && size() > before && ask(real, 'PRAGMA synchronous') >= 2) syncedSizes.push(size())
    }
    function afterPowerLoss() {
      for (const suffix of ['', '-wal']) copyFileSync(join(root, `view.db${suffix}`), join(root, `lost.db${suffix}`))
      truncateSync(join(root, 'lost.db-wal'), syncedSizes.at(-1) ?? 0)
      return openDatabase('', 'lost.db')
    }
    return { database: { exec, prepare: (sql: string) => real.prepare(sql), close() {} }, syncedSizes, afterPowerLoss }
  }

  it('stops at a deletion without onDelete, instead of retrying it', async () => {
    const wal = await open()
    await fill(wal, 1)
    await wal.deleteKey('k', 0)
    await walError(sumsIn(openDatabase(), wal).run(), 'WAL_UNSUPPORTED')
  })

  it('applies each entry once beside catchUp(), and reports the position', async () => {
    const wal = await open()
    const { run, current, stored, readPosition } = sumsIn(openDatabase(), wal)
    expect(readPosition()).toMatch(/^0-/)
    const running = run()
    for (let i = 1; i <= 10; i++) {
      await fill(wal, 2, i === 10 ? 'other' : 'k')
      if (i % 2) expect(await current()).toBe(2 * i)
    }
    await wal.waitForProcessed('sums', 20)
    expect([stored(), readPosition()]).toEqual([18, await wal.entryId(20)])
    await walError(run(), 'WAL_CONSUMER_ACTIVE')
    await Promise.all([wal.close(), running])
  })

  it('applies a trickle every 50 ms, but at once for a caller who waits', async () => {
    const clock = new ManualClock()
    const wal = await open({ clock })
    const { run, current, stored } = sumsIn(openDatabase(), wal)
    const running = run()
    await fill(wal, 1).then(() => until(() => stored() === 1))
    for (let i = 0; i < 20; i++) await fill(wal, 1)
    expect(stored()).toBe(1)
    clock.advance(50)
    await until(() => stored() === 21)

    await fill(wal, 1).then(() => wal.waitForProcessed('sums', 22))
    await Promise.all([wal.waitForProcessed('sums', 23), fill(wal, 1)])
    expect(await fill(wal, 1).then(() => current())).toBe(24)
    await wal.waitForProcessed('sums', 24)
    await wal.close()
    await running
  })

  /** A run that waits for 50 ms that never pass, while catchUp() has applied entry 2. */
  async function lingering() {
    const { logger, lines } = fakeLogger()
    // The simulated disk could close the log without a turn of the event loop.
    const wal = await open({ clock: new ManualClock(), logger }, join(root, 'log'))
    const model = sumsIn(openDatabase(), wal, { onDelete() {} })
    const running = model.run()
    await fill(wal, 1).then(() => wal.waitForProcessed('sums', 1))
    await fill(wal, 1).then(model.catchUp)
    async function close() {
      await Promise.all([wal.close(), running])
      expect(lines.filter(({ level }) => level === 'warn' || level === 'error')).toEqual([])
    }
    return { wal, model, close }
  }

  it('applies each entry once, wherever catchUp() ends and whichever entries the prefix leaves out', async () => {
    const { wal, model, close } = await lingering()
    let sum = model.stored()
    for (let pattern = 0; pattern < 8; pattern++)
      for (let end = 0; end < 3; end++) {
        for (let at = 0; at < 3; at++) {
          const value = pattern & (1 << at)
          await wal.append(value, { key: value > 0 ? 'k' : 'other' })
          if (at === end) await model.catchUp()
        }
        await wal.waitForProcessed('sums', wal.lastIndex)
        sum += pattern
        expect(model.stored()).toBe(sum)
      }
    await close()
  })

  it.each([true, false])('does not hold compact() for a trickle (after catchUp(): %s)', async catchesUp => {
    const { wal, model, close } = await lingering()
    await wal.deleteKey('k', 0)
    if (catchesUp) await model.catchUp()
    expect(await wal.compact()).toMatchObject({ heldBy: [], erasedEntries: 2 })
    await close()
  })

  it.each([
    ['truncateBefore()', wal => fill(wal, 1).then(() => wal.truncateBefore(4, { keepHeld: false }))],
    [
      'a truncateBefore() that is queued with it',
      wal => Promise.all([fill(wal, 1), wal.truncateBefore(4, { keepHeld: false })]),
    ],
    ['reset()', wal => fill(wal, 1).then(() => wal.reset(4))],
    ['a rotation', wal => fill(wal, 1).then(() => wal.rotate())],
    ['close()', wal => fill(wal, 1).then(() => wal.close())],
  ] as [string, (wal: Wal<number>) => Promise<unknown>][])('applies a trickle at once for %s', async (_, act) => {
    const { wal, model, close } = await lingering()
    await act(wal)
    await until(() => model.stored() === 3)
    await close()
  })

  it('runs two read models on one connection, and stops the one whose row is deleted', async () => {
    const wal = await open()
    const database = openDatabase()
    const [first, second] = [sumsIn(database, wal), sumsIn(database, wal, { name: 'second' })]
    const [retired, running] = [walError(first.run(), 'WAL_MISMATCH'), second.run()]
    await fill(wal, 3).then(() => wal.waitForProcessed('sums', 3))
    database.exec("DELETE FROM walrus_position WHERE name = 'sums'")
    await fill(wal, 2).then(() => wal.waitForProcessed('second', 5))
    await retired
    expect([first.stored(), second.stored()]).toEqual([3, 5])
    await Promise.all([wal.close(), running])
  })

  it.each(['run', 'catchUp'])('lets retention delete only what survives power loss, after %s()', async first => {
    const wal = await open({ retention: { deleteConsumed: true, holdForConsumers: ['sums'] } })
    const { database, afterPowerLoss } = withPowerLoss()
    const model = sumsIn(database, wal)
    for (let i = 0; i < 3; i++) await fill(wal, 10).then(() => wal.rotate())
    if (first === 'catchUp') await model.catchUp()
    const running = model.run()
    await until(() => wal.firstIndex === 31)
    await fill(wal, 5)
    await model.catchUp()

    expect(await sumsIn(afterPowerLoss(), wal).current()).toBe(35)
    await Promise.all([wal.close(), running])
  })

  it('lets retention delete nothing while its first checkpoint cannot be synced', async () => {
    const wal = await open({ retention: { maxBytes: 512 << 10 } })
    const database = openDatabase()
    const model = sumsIn(database, wal)
    await fill(wal, 10).then(() => wal.rotate())
    await model.catchUp()
    database.exec('BEGIN') // SQLite cannot sync during a transaction of the application.
    const running = model.run()
    const paused = once(wal, 'pause')
    const importing = pipeline(Array(3000).fill(1), wal.writable({ key: 'k'.repeat(200) }))
    await paused
    expect(wal.firstIndex).toBe(1)
    await until(() => health(wal).reasons.some(reason => reason.includes('no transaction is left open')))

    database.exec('COMMIT')
    await importing
    await Promise.all([wal.close(), running])
  })

  it('lets retention delete nothing that a restored database has applied again but not synced', async () => {
    const wal = await open({ retention: { maxBytes: 512 << 10, holdForConsumers: ['sums'] } })
    const key = 'k'.repeat(200)
    await pipeline(Array(1000).fill(1), wal.writable({ key }))
    const stopping = new AbortController()
    const firstRun = sumsIn(openDatabase(), wal).run({ signal: stopping.signal })
    await wal.waitForProcessed('sums', 1000)
    stopping.abort()
    await firstRun

    const restored = openDatabase('', 'restored.db')
    let canSync = false
    function exec(sql: string) {
      if (!canSync && /synchronous = EXTRA/.test(sql)) throw new Error('disk I/O error')
      restored.exec(sql)
    }
    const model = sumsIn({ exec, prepare: (sql: string) => restored.prepare(sql), close() {} }, wal)
    const running = model.run()
    await until(() => model.stored(key) > 0)
    const paused = once(wal, 'pause')
    const importing = pipeline(Array(3000).fill(1), wal.writable({ key }))
    await paused
    expect(wal.firstIndex).toBe(1)

    canSync = true
    await importing
    await Promise.all([wal.close(), running])
  })

  it('backs off when the database is locked, instead of searching for a bad entry', async () => {
    const { logger, lines } = fakeLogger()
    const wal = await open({ logger })
    await Promise.all([fill(wal, 1), fill(wal, 1)])
    const database = openDatabase()
    const { run, stored } = sumsIn(database, wal)
    database.exec('BEGIN')
    const running = run()
    await until(() => wal.consumers()[0]?.state === 'retrying')
    database.exec('COMMIT')
    await wal.waitForProcessed('sums', 2)
    expect([stored(), JSON.stringify(lines)]).toEqual([2, expect.not.stringContaining('splitting')])
    await Promise.all([wal.close(), running])
  })

  it('syncs for each stored checkpoint, and not for each commit', async () => {
    const wal = await open({ clock: new ManualClock() })
    const { database, syncedSizes } = withPowerLoss()
    const running = sumsIn(database, wal).run()
    for (let i = 1; i <= 20; i++) await fill(wal, 1).then(() => wal.waitForProcessed('sums', i))
    expect(syncedSizes).toHaveLength(0)
    await Promise.all([wal.close(), running])
    expect([syncedSizes.length, ask(database, 'PRAGMA synchronous')]).toEqual([1, 1])
  })

  it('names a failing entry, holds a full log for it, and continues once it passes', async () => {
    const wal = await open({ retention: { maxBytes: 512 << 10, holdForConsumers: ['sums'] } })
    let bad = 701
    const { run, stored } = sumsIn(openDatabase(), wal, { afterApply: index => index === bad && expect.fail('bad') })
    const running = run({ stallTimeoutMs: 1 })
    const paused = once(wal, 'pause')
    const importing = pipeline(Array(4000).fill(1), wal.writable({ key: 'k'.repeat(200) }))
    await paused
    await until(() => health(wal).reasons.some(reason => reason.includes('(entry 701)')))
    expect([stored('k'.repeat(200)), wal.firstIndex <= 701]).toEqual([700, true])

    bad = 0
    await importing
    await wal.waitForProcessed('sums', 4000)
    expect(stored('k'.repeat(200))).toBe(4000)
    await Promise.all([wal.close(), running])
  })

  it('fills a transaction from several chunks of a backlog', async () => {
    const wal = await open()
    onTestFinished(resize({ targetChunkBytes: 1024 }))
    const monotonic = vi.spyOn(systemClock, 'monotonic').mockReturnValue(0)
    onTestFinished(() => monotonic.mockRestore())
    await Promise.all(Array.from({ length: 50 }, () => fill(wal, 2)))
    const seen = new Set<number>()
    const { run, stored } = sumsIn(openDatabase(), wal)
    const running = run()
    await until(() => seen.add(stored()).has(100))
    expect([...seen]).toEqual([0, 100])
    await Promise.all([wal.close(), running])
  })

  it('ends a transaction with the first batch after 50 ms, and lets the event loop run before the next', async () => {
    const wal = await open()
    await Promise.all(Array.from({ length: 10 }, () => fill(wal, 3)))
    let now = 0
    const monotonic = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
    onTestFinished(() => monotonic.mockRestore())
    const seen = new Set<number>()
    const { run, stored } = sumsIn(openDatabase(), wal, { afterApply: () => (now += 10) })
    const running = run()
    await until(() => seen.add(stored()).has(30))
    expect([...seen]).toEqual([0, 6, 12, 18, 24, 30])
    await Promise.all([wal.close(), running])
  })

  it.each([
    ['run', 'log'],
    ['catchUp', 'log'],
    ['catchUp', 'connection'],
  ] as const)('lets the event loop run between the transactions of %s() of one %s', async (call, shared) => {
    const logs = shared === 'log' ? [await open()] : [await open(), await open(), await open()]
    const database = shared === 'connection' ? openDatabase() : undefined
    const models = ['a', 'b', 'c'].map((name, i) =>
      sumsIn(database ?? openDatabase('', name), logs[i % logs.length]!, { name }),
    )
    for (const wal of logs) await fill(wal, 1)
    const running = models.map(model => model[call]())
    const seen = new Set<number>()
    await until(() => seen.add(models.filter(model => model.stored() === 1).length).has(3))
    expect([...seen]).toEqual([0, 1, 2, 3])
    await Promise.all([...logs.map(wal => wal.close()), ...running])
  })

  it.each(['an entry', 'an abort', 'the close of the log'])(
    'loses nothing if the database is closed before %s',
    async next => {
      const fs = new SimulatedFileSystem()
      const wal = await open({ clock: new ManualClock() }, fs)
      const database = openDatabase()
      const stopping = new AbortController()
      const running = walError(sumsIn(database, wal).run({ signal: stopping.signal }), 'WAL_CLOSED')
      await fill(wal, 2).then(() => wal.waitForProcessed('sums', 2))
      database.close()

      if (next === 'an entry') await fill(wal, 1).then(() => walError(wal.waitForProcessed('sums', 3), 'WAL_CLOSED'))
      else if (next === 'an abort') stopping.abort()
      else await walError(wal.close(), 'WAL_CLOSED')
      expect((await running).message).toMatch(/not open. Nothing is lost/)
      if (next !== 'the close of the log') await wal.close()

      const reopened = await open({}, fs)
      expect(reopened.consumers()[0]?.checkpointIndex ?? 0).toBe(0)
      expect(await sumsIn(openDatabase(), reopened).current()).toBe(reopened.lastIndex)
    },
  )

  it('leaves the database alone once it has settled', async () => {
    const wal = await open()
    const database = openDatabase()
    const stopping = new AbortController()
    const running = sumsIn(database, wal).run({ signal: stopping.signal })
    await fill(wal, 2).then(() => wal.waitForProcessed('sums', 2))
    stopping.abort()
    await running
    database.close()
    await wal.consumer('sums').seek(1)
    await wal.close()
  })

  it('rejects what no retry can mend', async () => {
    const wal = await open()
    await fill(wal, 1)
    const database = openDatabase()
    for (const options of [{ afterApply: async () => {} }, { apply: async () => {} }])
      await expect(sumsIn(database, wal, options).run()).rejects.toThrow(/must be synchronous/)
    expect(await sumsIn(database, wal).current()).toBe(1)

    await wal.truncateAfter(0)
    expect((await walError(sumsIn(database, wal).run(), 'WAL_TRUNCATED')).message).toMatch(/another history/)
  })

  it.each(['synchronous = OFF', 'journal_mode = OFF', 'journal_mode = MEMORY'])('refuses %s', async pragma => {
    const wal = await open()
    const database = openDatabase(`PRAGMA ${pragma}`)
    // Some drivers ignore this mode, because they open SQLite in its defensive mode.
    if (pragma.endsWith('mode = OFF') && ask(database, 'PRAGMA journal_mode') !== 'off') return
    const { message } = await walError(sumsIn(database, wal).run(), 'WAL_INVALID_OPTION')
    expect([message, wal.consumers()]).toEqual([expect.stringContaining(pragma), []])
  })

  it('refuses an unknown option', async () => {
    const { run } = sumsIn(openDatabase(), await open())
    await walError(run({ onError: 'skip' } as never), 'WAL_INVALID_OPTION')
  })

  it('refuses a follower', async () => {
    const fileSystem = new SimulatedFileSystem()
    await open({}, fileSystem)
    await using follower = await followWal(directory, { fileSystem, encoding })
    const { message } = await walError(sumsIn(openDatabase(), follower).run(), 'WAL_UNSUPPORTED')
    expect(message).toMatch(/On a follower, call catchUp\(\)/)
  })

  it.runIf(CAN_SHARE)('refuses a shared log, and runs in its onOwner', async () => {
    const database = openDatabase()
    const onOwner = (owned: Wal<number>, signal: AbortSignal) => sumsIn(database, owned).run({ signal })
    await using wal = await shareWal(join(root, 'log'), { encoding, onOwner })
    const model = sumsIn(database, wal)
    expect((await walError(model.run(), 'WAL_UNSUPPORTED')).message).toMatch(/in onOwner/)
    await fill(wal, 3).then(() => wal.waitForProcessed('sums', 3))
    expect(model.stored()).toBe(3)
  })
}
