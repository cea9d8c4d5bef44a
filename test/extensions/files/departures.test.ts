// Files that leave the folder: what is still read of them, and when that is a warning.
import * as fs from 'node:fs'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { DepartedReader } from '../../../src/extensions/files/departed.js'
import { Inventory } from '../../../src/extensions/files/inventory.js'
import { eventually, lines, NEVER_SETTLES, rotations, setUp } from './rig.js'

const VANISHED = 'a file vanished before it was read to its end'
const REPLACED = 'a file was replaced, and is stored from its start'
const SMALL_LOG = { retention: { maxBytes: 1 << 20, holdForConsumers: ['slow'] } }
const BACKLOG = lines('x'.repeat(1000), 2000)

function openFilesIn(folder: string): number {
  const prefix = `${fs.realpathSync(folder)}/`
  return fs.readdirSync('/proc/self/fd').filter(fd => {
    try {
      return fs.readlinkSync(`/proc/self/fd/${fd}`).startsWith(prefix)
    } catch {
      return false
    }
  }).length
}

describe('a busy file', () => {
  it('is read to its end after it was deleted, before its successor and without a warning', async () => {
    const { wal, path, follow, stored, warnings } = await setUp()
    fs.writeFileSync(path('a.log'), 'a\n')
    const stop = follow(NEVER_SETTLES)
    await wal.waitForCommit(1)
    fs.appendFileSync(path('a.log'), 'b\n')
    fs.rmSync(path('a.log'))
    fs.writeFileSync(path('a.log'), 'c\n')
    await eventually(async () => expect(await stored()).toEqual(['a', 'b', 'c']))
    await stop()
    expect(warnings()).toEqual([])
  })

  it('is read if it is deleted while it waits for its first visit', async () => {
    const { path, run, stored } = await setUp()
    for (const name of ['a', 'b']) fs.writeFileSync(path(name), `${name}\n`)
    function parse(data: string) {
      fs.rmSync(path('b'), { force: true })
      return { data }
    }
    await run({ parse })
    expect(await stored()).toEqual(['a', 'b'])
  })

  it('is read if it was empty when it was last listed', async () => {
    const { wal, path, follow, scanned, stored } = await setUp()
    fs.writeFileSync(path('a.log'), '')
    follow(NEVER_SETTLES)
    await scanned()
    fs.appendFileSync(path('a.log'), 'a\n')
    fs.rmSync(path('a.log'))
    await scanned()
    await wal.sync()
    expect(await stored()).toEqual(['a'])
  })

  it('is not stored again if it was last listed empty, and its compressed copy is read first', async () => {
    const { wal, path, follow, scanned, stored, warnings } = await setUp()
    fs.writeFileSync(path('a.log'), '')
    const stop = follow(NEVER_SETTLES)
    await scanned()

    // The folder is also listed while departed files are read. One that departs then waits for the next scan.
    const listings = vi.spyOn(Inventory.prototype, 'update')
    onTestFinished(() => void vi.restoreAllMocks())
    vi.spyOn(DepartedReader.prototype, 'readAll').mockImplementationOnce(async () => {
      fs.appendFileSync(path('a.log'), 'a\nb\n')
      rotations.compress(path('a.log'), path('a.log.1'))
      listings.mockClear()
      await eventually(() => expect(listings).toHaveBeenCalled())
      return true
    })
    await wal.waitForCommit(2)
    await scanned()
    await stop()
    await wal.sync()
    expect(await stored()).toEqual(['a', 'b'])
    expect(warnings()).toEqual([])
  })

  it('yields to a listed file that continues it, and its abandoned bytes are reported', async () => {
    const { wal, path, follow, logged } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', 100))
    const stop = follow(NEVER_SETTLES)
    await wal.waitForCommit(100)
    fs.renameSync(path('a.log'), path('../old'))
    fs.appendFileSync(path('../old'), 'late\n')
    fs.writeFileSync(path('a.log'), lines('a', 110))
    await eventually(() => expect(logged).toContainEqual(expect.objectContaining({ message: VANISHED, bytes: 5 })))
    await wal.waitForCommit(110)
    expect(await stop()).toMatchObject({ entries: 110, vanishedFiles: 1, unread: [] })
  })
})

describe.runIf(process.platform === 'linux')('descriptors', () => {
  it('are limited to 256, and closed when the call ends', async () => {
    const { wal, inbox, path, follow } = await setUp({ sync: 'never' })
    for (let i = 0; i < 260; i++) fs.writeFileSync(path(`${i}.log`), `${i}\n`)
    const stop = follow({ ...NEVER_SETTLES, pollIntervalMs: 600_000 })
    await wal.waitForCommit(260)
    await eventually(() => expect(openFilesIn(inbox)).toBe(256))
    await stop()
    expect(openFilesIn(inbox)).toBe(0)
  })

  it('are closed once their files have settled', async () => {
    const { wal, inbox, path, follow } = await setUp()
    for (const name of ['a', 'b']) fs.writeFileSync(path(name), `${name}\n`)
    follow({ settleMs: 300 })
    await wal.waitForCommit(2)
    fs.rmSync(path('a'))
    await eventually(() => expect(openFilesIn(inbox)).toBe(0))
  })

  it('of deleted files are closed while the log is full, with a warning for unread bytes', async () => {
    const { wal, inbox, path, follow, warnings } = await setUp(SMALL_LOG)
    for (const name of ['stored', 'grown']) fs.writeFileSync(path(name), `${name}\n`)
    const stop = follow(NEVER_SETTLES)
    await wal.waitForCommit(2)
    fs.writeFileSync(path('visited'), BACKLOG)
    await eventually(() => expect(wal.status).toBe('paused'))
    fs.appendFileSync(path('grown'), 'more\n')
    for (const name of fs.readdirSync(inbox)) fs.rmSync(path(name))
    await eventually(() => expect([openFilesIn(inbox), warnings()]).toEqual([0, [VANISHED, VANISHED]]))
    expect((await stop()).vanishedFiles).toBe(2)
  })
})

describe('warnings', () => {
  it.each([
    ['compress', 2, 'a.log'],
    ['compress', 2, 'old/a.log'],
    ['copytruncate', 2, 'a.log'],
    ['copytruncate', 100, 'old/a.log'],
  ] as const)('are not logged for %s of %i lines to %s.N', async (how, count, name) => {
    const { path, run, warnings, logged } = await setUp()
    fs.mkdirSync(path('old'))
    for (let day = 1; day <= 3; day++) {
      fs.appendFileSync(path('a.log'), lines(`day ${day}`, count))
      fs.utimesSync(path('a.log'), day, day)
      expect((await run()).entries).toBe(count)
      rotations[how](path('a.log'), path(`${name}.${day}`))
    }
    expect(warnings()).toEqual([])
    expect(logged.filter(({ message }) => message?.endsWith('is skipped'))).toHaveLength(2)
  })

  it('are not logged if a file is compressed under an unrelated name', async () => {
    const { wal, path, run, warnings } = await setUp()
    fs.writeFileSync(path('current'), lines('a', 100))
    await run()
    fs.appendFileSync(path('current'), 'last\n')
    rotations.compress(path('current'), path('../archive'))
    fs.renameSync(path('../archive.gz'), path('@4000.s'))
    await run()
    expect([wal.lastIndex, warnings()]).toEqual([101, []])
  })

  it.each([
    ['it begins with a hole', 5000, false],
    ['the call ends before it has listed the copy', 0, true],
  ])('are not logged if copytruncate empties a file before its visit, and %s', async (_, holeBytes, aborts) => {
    const { wal, path, run, warnings } = await setUp()
    fs.writeFileSync(path('a.log'), '\0'.repeat(holeBytes) + lines('a', 100))
    await run()
    fs.appendFileSync(path('a.log'), 'last\n')
    fs.writeFileSync(path('older'), 'rotate\n')
    fs.utimesSync(path('older'), 1, 1)

    const stop = new AbortController()
    const { depart } = Inventory.prototype
    const spy = vi.spyOn(Inventory.prototype, 'depart').mockImplementation(function (this: Inventory, ...args) {
      depart.apply(this, args)
      if (aborts) stop.abort()
    })
    onTestFinished(() => spy.mockRestore())
    function parse(data: string) {
      if (data === 'rotate') rotations.copytruncate(path('a.log'), path('a.log.1'))
      return { data }
    }
    await run({ parse, signal: stop.signal })
    await run()
    expect(wal.lastIndex).toBe(102)
    expect(warnings()).not.toContain(VANISHED)
  })

  it('are logged for a file that is replaced without a copy', async () => {
    const { path, run, warnings } = await setUp()
    for (const content of ['a\n', 'b\n']) {
      fs.writeFileSync(path('a.log'), content)
      await run()
    }
    expect(warnings()).toEqual([REPLACED])
  })

  it('tell unread files that were rotated from one that was lost, while the log is full', async () => {
    const { wal, path, follow, logged } = await setUp(SMALL_LOG)
    fs.writeFileSync(path('backlog'), BACKLOG)
    fs.utimesSync(path('backlog'), 1, 1)
    for (const name of ['a', 'b', 'lost']) fs.writeFileSync(path(name), lines(name, 100))
    const stop = follow(NEVER_SETTLES)
    await eventually(() => expect(wal.status).toBe('paused'))
    rotations.compress(path('a'), path('archive'))
    rotations.copytruncate(path('b'), path('b.1'))
    fs.rmSync(path('lost'))
    fs.writeFileSync(path('lost'), lines('other', 200))
    rotations.compress(path('lost'), path('lost.1'))
    const vanished = () => logged.filter(({ message }) => message === VANISHED)
    await eventually(() => expect(vanished()).not.toEqual([]))

    const consuming = new AbortController()
    const consumed = wal.consumer('slow').run(() => undefined, { signal: consuming.signal })
    onTestFinished(async () => void (await Promise.all([consumed, consuming.abort()])))
    await eventually(() => expect(wal.committedIndex).toBe(2400))
    await stop()
    expect(vanished()).toMatchObject([{ path: path('lost'), bytes: lines('lost', 100).length }])
  })

  it.each([
    ['orders.csv', 'orders.csv', 2],
    ['job.log.20260101', 'job.log.20260301', 100],
  ])('are logged if %s was deleted, and %s repeats its %i lines', async (first, second, count) => {
    const { path, run, warnings } = await setUp()
    fs.writeFileSync(path(first), lines('a', count))
    await run()
    fs.renameSync(path(first), path('../deleted'))
    fs.writeFileSync(path(second), lines('a', count + 1))
    await run()
    expect(warnings()).toEqual(['a file is taken for a renamed copy'])
  })

  it('are logged if a file vanishes that was only guessed to be a copy', async () => {
    const { path, run, follow, scanned, warnings } = await setUp()
    fs.writeFileSync(path('a.log'), lines('banner', 100) + lines('request', 100))
    await run()
    fs.writeFileSync(path('a.log'), `${lines('banner', 100)}crash\n`)
    follow(NEVER_SETTLES)
    await scanned()
    fs.rmSync(path('a.log'))
    await eventually(() => expect(warnings()).toEqual([VANISHED]))
  })
})
