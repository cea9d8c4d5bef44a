import { once } from 'node:events'
import { constants } from 'node:os'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom } from 'rxjs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { inspectWal, repairWal, trimWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, json, openWal, snapshotStore, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { turns, until } from '../../helpers/waiting.js'

const FOLDER = '/log/snapshots/daily'
const HOLD = 'walrus.view.daily'
const increment = (count: number) => count + 1
const COUNTING = { initial: () => 0, evolve: increment, onDelete: increment, saveIntervalMs: 3_600_000 }

const bounded = (holdForConsumers: string[] | boolean) => ({ retention: { maxBytes: 256 * 1024, holdForConsumers } })
const lines = (count: number): string[] => Array(count).fill('x'.repeat(1000))
const counter = (wal: Wal<string>, options = {}, name = 'daily') => scanLog(wal, name, { ...COUNTING, ...options })

function setUp() {
  const fileSystem = new SimulatedFileSystem()
  async function open(options = {}, path = '/log') {
    const wal = await openWal(path, { encoding: json<string>(), fileSystem, logger: fakeLogger().logger, ...options })
    onTestFinished(() => wal.close())
    return wal
  }
  /** A write of this bounded log waits for a save however long it takes, because the log's clock stands still. */
  async function openPatient() {
    const wal = await openLog(fileSystem, { ...bounded(['daily']), encoding: json<string>(), clock: new ManualClock() })
    onTestFinished(() => wal.close())
    return wal
  }
  async function query(options = {}, { name = 'daily', path = '/log' } = {}) {
    await using wal = await open({}, path)
    return await firstValueFrom(counter(wal, options, name))
  }
  /** Leaves a closed log of 20 entries, of which the view has saved the first 10. */
  async function record(firstIndex = 1) {
    await using wal = await open()
    await wal.appendBatch(lines(10))
    await firstValueFrom(counter(wal))
    await wal.truncateBefore(firstIndex, { keepHeld: false })
    await wal.appendBatch(lines(10))
    await wal.rotate()
  }
  const snapshotPaths = () => fileSystem.listSync(FOLDER).map(name => `${FOLDER}/${name}`)
  const moveFolder = (to = '/away') => fileSystem.rename(FOLDER, to)
  return { fileSystem, open, openPatient, query, record, snapshotPaths, moveFolder }
}

test('saves before a full log would refuse an append, and only then', async () => {
  const { openPatient, snapshotPaths } = setUp()
  const wal = await openPatient()
  const view = counter(wal)
  const running = view.subscribe()
  await firstValueFrom(view)
  const seen = new Set<string>()
  for (let n = 0; n < 200; n++) {
    await wal.appendBatch(lines(5))
    for (const path of snapshotPaths()) seen.add(path)
  }
  expect(await firstValueFrom(view)).toBe(1000)
  expect(seen.size).toBeLessThan(20) // The log has rotated about 70 times.
  running.unsubscribe()
})

test('saves again for a full log if the save in progress is too old to free a segment', async () => {
  const { fileSystem, openPatient } = setUp()
  const wal = await openPatient()
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const view = counter(wal, { saveIntervalMs: 1000 })
  const running = view.subscribe()
  await wal.appendBatch(lines(1))
  await firstValueFrom(view)
  await wal.appendBatch(lines(1))
  await firstValueFrom(view)

  const disk = deferred<void>()
  onTestFinished(() => disk.resolve())
  fileSystem.slow = ({ path }) => (path.startsWith(FOLDER) ? disk.promise : undefined)
  vi.advanceTimersByTime(1000)
  const onPause = vi.fn()
  wal.on('pause', onPause)
  const writing = (async () => {
    for (let n = 0; n < 100; n++) await wal.appendBatch(lines(5))
  })()
  for (let before = 0; wal.lastIndex > before; await turns(200)) before = wal.lastIndex
  expect(wal.committedIndex).toBeLessThan(wal.lastIndex)

  disk.resolve()
  await writing
  expect(onPause).not.toHaveBeenCalled()
  running.unsubscribe()
})

test('lets a full log pause instead of waiting for a save that has found no space', async () => {
  const { fileSystem, openPatient } = setUp()
  const rename = vi.spyOn(fileSystem, 'rename') // A writer binds the method when it opens.
  const wal = await openPatient()
  const view = counter(wal)
  const running = view.subscribe()
  await firstValueFrom(view)

  const noSpace = Object.assign(new Error('ENOSPC'), { code: 'ENOSPC', errno: -constants.errno.ENOSPC })
  rename.mockImplementation((from, to) =>
    to.startsWith(FOLDER) ? Promise.reject(noSpace) : SimulatedFileSystem.prototype.rename.call(fileSystem, from, to),
  )
  const writing = pipeline(lines(500), wal.writable())
  await until(() => wal.status === 'paused')

  rename.mockRestore()
  await wal.resume().catch(() => undefined)
  await writing
  expect(await firstValueFrom(view)).toBe(500)
  running.unsubscribe()
})

test('lets a full log wait for the first save of a view that is starting', async () => {
  const { fileSystem, openPatient } = setUp()
  const wal = await openPatient()
  const disk = deferred<void>()
  onTestFinished(() => disk.resolve())
  fileSystem.slow = ({ path }) => (path.startsWith(FOLDER) ? disk.promise : undefined)
  const running = counter(wal).subscribe()
  const onPause = vi.fn()
  wal.on('pause', onPause)
  const writing = (async () => {
    for (let n = 0; n < 100; n++) await wal.appendBatch(lines(5))
  })()
  for (let before = 0; wal.lastIndex > before; await turns(200)) before = wal.lastIndex
  expect(wal.committedIndex).toBeLessThan(wal.lastIndex)

  disk.resolve()
  await writing
  expect(onPause).not.toHaveBeenCalled()
  running.unsubscribe()
})

describe('a name in holdForConsumers', () => {
  test('is refused for a consumer if a view has it, also after a restart', async () => {
    const { open } = setUp()
    const wal = await open(bounded(['daily']))
    const view = counter(wal)
    expect(() => wal.consumer('daily')).toThrow(/belongs to a view.*#retiring-a-view/)
    await firstValueFrom(view)
    await wal.close()

    const reopened = await open(bounded(['daily']))
    expect(() => reopened.consumer('daily')).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
  })

  test('is refused for a view if a consumer has it, until that consumer is deleted', async () => {
    const { open } = setUp()
    const wal = await open(bounded(['daily']))
    const consumer = wal.consumer('daily')
    expect(() => counter(wal)).toThrow('belongs to a consumer')
    await wal.append('one')
    await consumer.seek('end')
    await consumer.close()
    expect(() => counter(wal)).toThrow('belongs to a consumer')
    await wal.close()

    const reopened = await open(bounded(['daily']))
    expect(() => counter(reopened)).toThrow('belongs to a consumer')
    await reopened.deleteConsumer('daily')
    expect(await firstValueFrom(counter(reopened))).toBe(1)
  })

  test('holds for both if each had a checkpoint before it was listed', async () => {
    const { open, record } = setUp()
    await record()
    const unlisted = await open()
    await unlisted.consumer('daily').seek(3)
    await unlisted.close()

    const wal = await open(bounded(['daily']))
    wal.consumer('daily')
    expect(await firstValueFrom(counter(wal))).toBe(20)
    await wal.truncateBefore(21, { keepHeld: true })
    expect(wal.firstIndex).toBe(3)
  })
})

test('a name has at most 116 characters', async () => {
  const { query } = setUp()
  expect(await query({}, { name: 'n'.repeat(116) })).toBe(0)
  await expect(query({}, { name: 'n'.repeat(117) })).rejects.toThrow(/scanLog.*1 to 116/)
})

describe('the unsaved entries of a view', () => {
  const REFUSAL = { code: 'WAL_UNSUPPORTED', heldBy: ["view 'daily'"], message: expect.stringContaining('keepHeld') }

  test.each([{}, bounded(false), bounded(['daily'])])('stop truncateBefore() in a log with %j', async options => {
    const { open, query, record } = setUp()
    await record()
    const wal = await open(options)
    await expect(wal.truncateBefore(12)).rejects.toMatchObject(REFUSAL)
    await expect(wal.truncateBefore(22)).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
    expect(wal.firstIndex).toBe(1)

    await wal.truncateBefore(21, { keepHeld: true })
    expect(wal.firstIndex).toBe(11)
    await wal.close()
    await expect(wal.truncateBefore(12)).rejects.toMatchObject({ code: 'WAL_CLOSED' })
    expect(await query()).toBe(20)
  })

  test('stop truncateBefore() before its first run, and once it has counted them', async () => {
    const wal = await setUp().open()
    await wal.appendBatch(lines(5))
    const view = counter(wal)
    await expect(wal.truncateBefore(2)).rejects.toMatchObject(REFUSAL)

    view.subscribe()
    await firstValueFrom(view)
    await wal.append('unsaved')
    expect(await firstValueFrom(view)).toBe(6)
    await expect(wal.truncateBefore(7)).rejects.toMatchObject(REFUSAL)
    await wal.truncateBefore(6)
  })

  test('can be truncated after waitForProcessed(), as the refusal advises', async () => {
    const { open, fileSystem } = setUp()
    const wal = await open()
    fileSystem.slow = () => new Promise(resolve => setImmediate(resolve))
    counter(wal, { saveIntervalMs: 1 }).subscribe()
    for (let index = 1; index <= 5; index++) {
      await wal.append('next')
      await wal.waitForProcessed('daily', index)
      await wal.truncateBefore(index + 1)
    }
    expect(wal.firstIndex).toBe(6)
  })

  test('can be truncated after the first waitForProcessed() of a restarted program', async () => {
    const { open, record, fileSystem } = setUp()
    await record()
    const wal = await open()
    fileSystem.slow = ({ path }) => (path.startsWith('/log/consumers') ? turns(10) : undefined)
    counter(wal, { saveIntervalMs: 1 }).subscribe()
    await wal.waitForProcessed('daily', 20)
    await wal.truncateBefore(21)
    expect(wal.firstIndex).toBe(21)
  })

  test('stop truncateBefore() after a query whose save was postponed', async () => {
    const { open, record, fileSystem } = setUp()
    await record()
    const wal = await open(bounded(['daily']))
    fileSystem.capacityBytes = fileSystem.usedBytes
    expect(await firstValueFrom(counter(wal))).toBe(20)
    await expect(wal.truncateBefore(21)).rejects.toMatchObject(REFUSAL)
  })

  test('pause a log whose retention ignores consumers, until the view is retired', async () => {
    const { open, record, moveFolder } = setUp()
    await record()
    const wal = await open(bounded(false))
    const writing = pipeline(lines(400), wal.writable())
    await until(() => wal.status === 'paused')
    await expect(wal.truncateBefore(30)).rejects.toMatchObject(REFUSAL)
    expect(wal.firstIndex).toBe(1)

    await moveFolder()
    await wal.deleteConsumer(HOLD)
    await writing
  })

  test('stay if its hold is corrupt, until its next save replaces that', async () => {
    const { open, record, fileSystem } = setUp()
    await record(5)
    const path = `/log/consumers/${HOLD}`
    fileSystem.place(path, Buffer.alloc(fileSystem.contents(path).length, 1))
    const wal = await open()
    await expect(wal.truncateBefore(6)).rejects.toMatchObject(REFUSAL)
    expect((await wal.verify()).findings).toMatchObject([{ message: expect.stringContaining('Its view writes it') }])

    expect(await firstValueFrom(counter(wal))).toBe(20)
    expect((await wal.verify()).findings).toEqual([])
  })

  test('stop a forced trim until the folder is moved away', async () => {
    const { record, moveFolder, fileSystem } = setUp()
    await record()
    const trim = () => trimWal('/log', { before: 21, force: true, fileSystem })
    expect(await trim()).toMatchObject({ firstIndex: 11, consumers: [HOLD] })
    await moveFolder()
    expect(await trim()).toMatchObject({ firstIndex: 21, consumers: [] })
  })
})

describe('a view of a compacted log', () => {
  /** The view has counted 3 entries, of which the first is erased. `older` is its snapshot from before them. */
  async function setUpCompacted() {
    const context = setUp()
    await using wal = await context.open()
    const view = counter(wal)
    await firstValueFrom(view)
    const path = context.snapshotPaths()[0]!
    const older = { path, bytes: context.fileSystem.contents(path) }
    for (const key of ['a', 'b']) await wal.append('order', { key })
    await wal.deleteKey('a', 'deleted')
    await firstValueFrom(view)
    expect(await wal.compact()).toMatchObject({ erasedEntries: 1 })
    return { ...context, older }
  }

  test.each(['removed', 'damaged', 'older'])('is lost if its snapshot is %s, in every copy', async harm => {
    const { fileSystem, open, query, snapshotPaths, moveFolder, older } = await setUpCompacted()
    if (harm === 'removed') await moveFolder()
    else fileSystem.place(snapshotPaths()[0]!, Buffer.from('damaged'))
    if (harm === 'older') fileSystem.place(older.path, older.bytes)

    const wal = await open()
    expect((await wal.backup('/copy')).lostViews).toEqual(['daily'])
    expect((await wal.verify()).ok).toBe(false)
    await wal.close()
    const { findings } = await repairWal('/log', { strategy: 'salvage', dryRun: false, fileSystem })
    expect(findings.at(-1)?.message).toContain('erased')
    for (const path of ['/log', '/copy', '/log.repaired']) {
      await expect(query({}, { path })).rejects.toMatchObject({ code: 'WAL_ERASED', index: 1 })
      expect((await verifyWal(path, { fileSystem })).findings.at(-1)?.message).toContain('erased')
    }
  })

  test('is built from the remaining entries if it is new, or its hold was deleted', async () => {
    const { open, query, moveFolder } = await setUpCompacted()
    expect([await query(), await query({}, { name: 'new' })]).toEqual([3, 2])
    await moveFolder()
    const wal = await open()
    await wal.deleteConsumer(HOLD)
    expect(await firstValueFrom(counter(wal))).toBe(2)
    expect((await wal.verify()).findings).toEqual([])
  })

  test('is not advised to give up the older snapshot that it can continue from', async () => {
    const { fileSystem, open, query, snapshotPaths, moveFolder, older } = await setUpCompacted()
    fileSystem.place(snapshotPaths()[0]!, Buffer.from('damaged'))
    await expect(query()).rejects.toThrow(`delete the consumer '${HOLD}'. See`)
    fileSystem.place(older.path, older.bytes)
    await expect(query()).rejects.toThrow('Then move that folder back')

    const wal = await open()
    await moveFolder()
    await wal.deleteConsumer(HOLD)
    await fileSystem.rename('/away', FOLDER)
    expect(await firstValueFrom(counter(wal, { initial: () => expect.unreachable() }))).toBe(2)
  })

  test('is not rebuilt for another revision', async () => {
    const { query } = await setUpCompacted()
    await expect(query({ revision: 2 })).rejects.toMatchObject({ code: 'WAL_ERASED' })
    expect(await query({ revision: 2, migrations: [{ from: undefined, to: 2, migrate: (n: number) => n }] })).toBe(3)
  })

  test('falls back to an older snapshot that follows the erased entries', async () => {
    const { fileSystem, open, query, snapshotPaths } = await setUpCompacted()
    const wal = await open()
    await wal.append('later')
    await firstValueFrom(counter(wal))
    fileSystem.place(snapshotPaths().sort().at(-1)!, Buffer.from('damaged'))
    expect((await wal.backup('/copy')).lostViews).toEqual([])
    expect(await query({}, { path: '/copy' })).toBe(4)
  })

  test('is rebuilt if only truncated entries were erased', async () => {
    const { open, query, record, moveFolder } = setUp()
    await record()
    const wal = await open()
    await wal.truncateAfter(15)
    expect(await wal.compact()).toMatchObject({ erasedEntries: 5 })
    await moveFolder()
    expect((await wal.backup('/copy')).lostViews).toEqual([])
    expect(await query({}, { path: '/copy' })).toBe(15)
  })

  test('is lost on a follower if it has moved its hold before', async () => {
    const { fileSystem, open } = await setUpCompacted()
    const hold = (await open()).consumer('remote')
    await hold.seek('end')
    await using follower = await followWal('/log', { encoding: json<string>(), fileSystem })
    const moveHold = (position: string) => hold.seek({ position })
    const view = scanLog(follower, 'remote', { ...COUNTING, directory: '/views', moveHold })
    await expect(firstValueFrom(view)).rejects.toMatchObject({ code: 'WAL_ERASED' })
  })
})

describe('renaming and retiring', () => {
  test('the refusal of a new view names it and the existing ones, and leaves nothing behind', async () => {
    const { fileSystem, query, record } = setUp()
    await record(11)
    await expect(query({}, { name: 'days' })).rejects.toThrow(/'days'.*lost or renamed.*#adding-a-view/)
    expect(fileSystem.listSync('/log/snapshots')).toEqual(['daily'])
    expect(fileSystem.listSync('/log/consumers')).toEqual([HOLD])
  })

  test('a view that has run before is not advised to start anew', async () => {
    const { query, record, moveFolder } = setUp()
    await record(11)
    await moveFolder()
    const { message } = await query().catch(error => error)
    expect(message).toContain('#recover-a-view before you restore a backup')
    expect(message).not.toContain('#adding-a-view')
  })

  test('a renamed view keeps its count, and its old hold is deleted only by its full name', async () => {
    const { open, record, moveFolder } = setUp()
    await record(11)
    const wal = await open(bounded(['days']))
    const refusal = { code: 'WAL_UNSUPPORTED', message: expect.stringContaining("deleteView(wal, 'daily')") }
    await expect(wal.deleteConsumer(HOLD)).rejects.toMatchObject(refusal)
    await moveFolder('/log/snapshots/days')
    await expect(wal.deleteConsumer('daily')).rejects.toMatchObject(refusal)
    await wal.deleteConsumer(HOLD)
    await wal.deleteConsumer('daily')

    const view = counter(wal, {}, 'days')
    view.subscribe()
    await pipeline(lines(400), wal.writable())
    expect(await firstValueFrom(view)).toBe(420)
  })
})

describe('a saved state without a checkpoint', () => {
  const HOUR_MS = 3_600_000
  const LIMIT = { retention: { maxBytes: 256 * 1024 } }

  async function setUpStates(options: object = LIMIT) {
    const fileSystem = new SimulatedFileSystem()
    const common = { encoding: json<string>(), fileSystem, logger: fakeLogger().logger }
    const wal = await openLog(fileSystem, { ...common, ...options })
    onTestFinished(() => wal.close())
    async function query(more = {}, ageMs = 0) {
      await using follower = await followWal('/log', common)
      using _ = vi.spyOn(Date, 'now').mockReturnValue(Date.now() - ageMs)
      await follower.catchUp()
      return await firstValueFrom(scanLog(follower, 'daily', { ...COUNTING, directory: '/views', ...more }))
    }
    const store = snapshotStore<number>('/log/snapshots/engine', { fileSystem })
    const save = { 'follower-view': query, 'snapshot-store': () => store.save(wal, wal.committedIndex, 0) }
    const heldAfter = () => wal.consumers().map(({ checkpointIndex }) => checkpointIndex)
    await wal.append('first', { key: 'saved' })
    return { fileSystem, common, wal, query, save, heldAfter }
  }

  describe.each(['follower-view', 'snapshot-store'] as const)('%s', holdKind => {
    test('is listed, fails health() before the log is full, and is named by the pause', async () => {
      const { fileSystem, common, wal, save } = await setUpStates()
      await save[holdKind]()
      await wal.append('second')
      await using follower = await followWal('/log', common)
      for (const rows of [wal.consumers(), follower.consumers(), (await inspectWal('/log', { fileSystem })).consumers])
        expect(rows).toMatchObject([{ holdKind, checkpointIndex: 1, lagEntries: 1 }])

      const naming = [expect.stringContaining(wal.consumers()[0]!.name)]
      while (health(wal).ok) await wal.appendBatch(lines(5)).then(() => turns(20))
      expect(health(wal)).toMatchObject({ status: 'open', reasons: naming })
      const paused = once(wal, 'pause')
      const writing = pipeline(lines(120), wal.writable())
      expect(await paused).toMatchObject([{ error: { heldBy: naming } }])

      await save[holdKind]()
      await writing
      expect(wal.firstIndex).toBeGreaterThan(1)
    })

    test('delays compact() only for entries after its snapshot, and only until it saves', async () => {
      const clock = new ManualClock()
      let stepMs = 1
      const ticking = setInterval(() => clock.advance(stepMs), 1)
      onTestFinished(() => clearInterval(ticking))
      const { wal, save } = await setUpStates({ clock })
      await save[holdKind]()
      const deletion = await wal.deleteKey('saved', '')
      expect(await wal.compact()).toMatchObject({ compactedIndex: deletion, erasedEntries: 1, heldBy: [] })

      await wal.append('second', { key: 'unsaved' })
      await wal.deleteKey('unsaved', '')
      stepMs = 5000
      expect(await wal.compact()).toMatchObject({ erasedEntries: 0, heldBy: [expect.any(String)] })
      stepMs = 1
      const [report] = await Promise.all([wal.compact(), turns(50).then<unknown>(() => save[holdKind]())])
      expect(report).toMatchObject({ erasedEntries: 1, heldBy: [] })
    })
  })

  test.each([
    { save: 'first', stalled: 'rename' },
    { save: 'later', stalled: 'syncDirectory' },
  ])('a store survives a power loss during the $stalled of its $save save', async ({ save: nth, stalled }) => {
    const { fileSystem, common, wal, save } = await setUpStates({ retention: { maxSegments: 1 } })
    if (nth === 'later') await save['snapshot-store']()
    await wal.append('second')
    await (nth === 'later' && wal.rotate())
    const [reached, resumed] = [deferred<void>(), deferred<void>()]
    fileSystem.slow = ({ kind, path }) => {
      if (kind !== stalled || !path.includes('engine')) return undefined
      fileSystem.slow = undefined
      reached.resolve()
      return resumed.promise
    }
    const saving = save['snapshot-store']()
    await reached.promise
    for (const line of lines(3)) await wal.append(line).then(() => wal.rotate())
    await turns(100)
    // The first snapshot must become usable, and a later one must not be relied on too early.
    const images = nth === 'later' ? [0, 1, 2, 3].map(seed => fileSystem.crashImage({ seed })) : [fileSystem]
    resumed.resolve()
    await saving
    await wal.close()

    for (const image of images) {
      await using restarted = await openWal('/log', { ...common, fileSystem: image })
      expect(await snapshotStore('/log/snapshots/engine', { fileSystem: image }).load(restarted)).toBeDefined()
    }
  })

  test.each([
    { listed: [], expected: [2] },
    { listed: ['daily'], expected: [1, 2] },
  ])("a follower's hold ends within an hour, unless it is listed: $listed", async ({ listed, expected }) => {
    const { fileSystem, wal, query, heldAfter } = await setUpStates(bounded([...listed, 'other']))
    await query({}, HOUR_MS)
    await wal.append('second')
    await query({ directory: '/second' })
    expect(heldAfter().sort()).toEqual(expected)
    expect(fileSystem.listSync('/log/consumers').filter(name => name.startsWith('@view'))).toHaveLength(expected.length)
  })

  test("a follower's view that has waited for a descriptor stops renewing its hold when it ends", async () => {
    const { fileSystem, query } = await setUpStates()
    const { setTimer } = systemClock
    const renewals = new Set<() => void>()
    using _ = vi.spyOn(systemClock, 'setTimer').mockImplementation((callback, delayMs, options) => {
      if (delayMs !== 60_000) return setTimer(callback, delayMs, options)
      renewals.add(callback)
      return () => renewals.delete(callback)
    })
    const filter = ({ kind, path }: { kind: string; path: string }) => kind === 'create' && /^\/views.*\d/.test(path)
    fileSystem.failNth(1, { error: 'EMFILE', filter })
    await query()
    await turns(20)
    expect(renewals.size).toBe(0)
  })

  type Change = (site: Awaited<ReturnType<typeof setUpStates>>) => Promise<unknown>
  const changes: [string, Change, number[]][] = [
    ['hold: false', ({ query }) => query({ hold: false }), []],
    ['moveHold', ({ query }) => query({ moveHold: async () => {} }), []],
    ['deleteConsumer()', ({ wal }) => wal.deleteConsumer(wal.consumers()[0]!.name), []],
    ['a rebuild', site => site.fileSystem.rename('/views', '/trash').then(() => site.query()), [2]],
    [
      'a move with hold: false',
      site => site.fileSystem.rename('/views', '/new').then(() => site.query({ directory: '/new', hold: false })),
      [],
    ],
    ['a move', site => site.fileSystem.rename('/views', '/new').then(() => site.query({ directory: '/new' })), [2]],
    [
      'a save on a full disk',
      ({ fileSystem, query }) => {
        const filter = ({ kind, path }: { kind: string; path: string }) => kind === 'create' && path.startsWith('/log/')
        fileSystem.failNth(1, { error: 'ENOSPC', sticky: true, filter })
        return query()
      },
      [2],
    ],
  ]
  test.each(changes)('%s leaves no earlier hold of a listed view', async (_, change, expected) => {
    const site = await setUpStates(bounded(['daily']))
    await site.query()
    await site.wal.append('second')
    await change(site)
    expect(site.heldAfter()).toEqual(expected)
  })

  test('a store holds every entry from its load() until its first save, also after a power loss', async () => {
    const options = { retention: { maxSegments: 1 } }
    const { fileSystem, common, wal } = await setUpStates(options)
    await snapshotStore('/log/snapshots/engine', { fileSystem }).load(wal)
    const image = fileSystem.crashImage({ seed: 0 })
    await using restarted = await openWal('/log', { ...common, ...options, fileSystem: image })
    await restarted.append('second').then(() => restarted.rotate())
    await restarted.truncateBefore(3, { keepHeld: true })
    expect(restarted.firstIndex).toBe(1)
    expect(restarted.consumers()).toMatchObject([{ name: 'snapshots/engine', checkpointIndex: 0 }])

    const store = snapshotStore<number>('/log/snapshots/engine', { fileSystem: image })
    await restarted.truncateBefore(2, { keepHeld: false })
    expect(await store.load(restarted)).toBeUndefined()
    await store.save(restarted, 2, 2)
    await restarted.truncateBefore(3)
    expect((await store.prune(restarted)).deleted).toHaveLength(2)
  })

  test('a store that is reached through a link holds its entries during its first save', async () => {
    const { fileSystem, wal } = await setUpStates()
    const saving = snapshotStore('/current/snapshots/engine', { fileSystem }).save(wal, 0, 0)
    expect(internalsOf(wal)!.log.retention!.holds.list('limit')).toMatchObject([{ neededFrom: 1 }])
    await saving
  })

  test.each([
    { isSameVolume: false, expected: [1, 2] },
    { isSameVolume: true, expected: [2] },
  ])('another device at one path has its own hold, unless it is the same volume: $isSameVolume', async given => {
    const { fileSystem, wal, query, heldAfter } = await setUpStates()
    await query()
    if (!given.isSameVolume) await fileSystem.rename('/views', '/unmounted')
    const identify = fileSystem.identify.bind(fileSystem)
    vi.spyOn(fileSystem, 'identify').mockImplementation(async paths =>
      (await identify(paths)).map((found, at) =>
        paths[at]!.startsWith('/views') ? found && { ...found, device: 2n } : found,
      ),
    )
    await wal.append('second')
    await query()
    expect(heldAfter().sort()).toEqual(given.expected)
  })

  test("a follower's view saves at its next short step if the writer has sealed its only segment", async () => {
    const { common, wal, heldAfter } = await setUpStates()
    await using follower = await followWal('/log', common)
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
    onTestFinished(() => void vi.useRealTimers())
    const counts: number[] = []
    const view = scanLog(follower, 'daily', { ...COUNTING, directory: '/views' })
    const running = view.subscribe(count => counts.push(count))
    await until(() => counts.includes(1))
    await wal.append('second')
    await until(() => counts.includes(2))
    await wal.rotate()
    await until(() => follower.segments().length === 2)
    vi.advanceTimersByTime(1000)
    await until(() => heldAfter()[0] === 2)
    running.unsubscribe()
  })

  test("waitForProcessed() waits for every directory of a follower's view", async () => {
    const { wal, query } = await setUpStates()
    const wait = (name: string) => wal.waitForProcessed(name, 2, { timeoutMs: 1 })
    await query({ directory: '/slow' })
    await wal.append('second')
    await query()
    await wait(wal.consumers().find(({ lagEntries }) => lagEntries === 0)!.name)
    const isLagging = { code: 'WAL_TIMEOUT', message: expect.not.stringContaining('No such consumer') }
    for (const name of [HOLD, 'daily']) await expect(wait(name)).rejects.toMatchObject(isLagging)
    await expect(wait('dayly')).rejects.toThrow('No such consumer')
    await query({ directory: '/slow' })
    await Promise.all([HOLD, 'daily'].map(wait))
  })

  test('a copy of a directory leaves the hold of the original', async () => {
    const { fileSystem, wal, query, heldAfter } = await setUpStates()
    await query()
    for (const path of ['/copy', '/copy/daily']) await fileSystem.createDirectory(path)
    for (const name of fileSystem.listSync('/views/daily'))
      fileSystem.place(`/copy/daily/${name}`, fileSystem.contents(`/views/daily/${name}`))
    await wal.append('second')
    await query({ directory: '/copy' })
    expect(heldAfter().sort()).toEqual([1, 2])
  })
})
