import * as fs from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { gzipSync } from 'node:zlib'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { OpenFile } from '../../../src/extensions/files/open-file.js'
import { health } from '../../../src/index.js'
import { canLinkDirectories, canLinkFiles, linkDirectory } from '../../helpers/platform.js'
import { eventually, lines, reasons, setUp } from './rig.js'

describe('which file is which', () => {
  it.each([
    ['changes an early line', (all: string) => all.replace('a 3 ', 'a three ')],
    ['changes a later line', (all: string) => all.replace('a 100 ', 'a hundred ')],
    ['adds a line after the head', (all: string) => all.replace('a 2000 ', 'new\na 2000 ')],
    ['removes a line after the head', (all: string) => all.replace('a 2000 ......\n', '')],
  ])('refuses an edit that %s, until it is undone', async (_, edit) => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', 3000))
    await run()
    fs.writeFileSync(path('a.log'), edit(lines('a', 3000)))
    const report = await run()
    expect([report.entries, reasons(report)]).toEqual([0, [['edited', true]]])
    fs.writeFileSync(path('a.log'), lines('a', 3001))
    expect(await run()).toMatchObject({ entries: 1, unread: [] })
  })

  it("refuses a file whose long banner is that of a deleted one, unless edited is 'store'", async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), lines('banner', 20) + lines('a', 100))
    await run()
    fs.writeFileSync(path('a.log'), lines('banner', 20) + lines('b', 5))
    expect(reasons(await run())).toEqual([['edited', true]])
    expect(await run({ edited: 'store' })).toMatchObject({ entries: 25, unread: [] })
  })

  it("warns if edited: 'store' stores what may be a short copy from copytruncate", async () => {
    const { path, run, logged } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', 101))
    await run()
    fs.writeFileSync(path('a.log.1'), lines('a', 100))
    fs.truncateSync(path('a.log'))
    expect(await run({ edited: 'store' })).toMatchObject({ entries: 100, unread: [] })
    const message = 'a rotated file may repeat stored lines'
    expect(logged).toContainEqual(expect.objectContaining({ level: 'warn', message, path: path('a.log.1') }))
  })

  it('fails health() while two large files are equal, and stores the copy once it differs', async () => {
    const { wal, path, run } = await setUp()
    for (const name of ['a.log', 'b.log']) fs.writeFileSync(path(name), lines('a', 2000))
    const stop = new AbortController()
    const following = run({ once: false, pollIntervalMs: 20, signal: stop.signal })
    await eventually(() => expect(health(wal).reasons).toEqual([expect.stringContaining('the same bytes')]))
    await expect(run()).rejects.toMatchObject({ code: 'WAL_PRODUCER_ACTIVE' })
    for (const name of ['a', 'b']) fs.appendFileSync(path(`${name}.log`), `${name} differs\n`)
    await eventually(() => expect([wal.committedIndex, health(wal).ok]).toEqual([4002, true]))
    stop.abort()
    expect((await following).entries).toBe(4002)
  })

  it('counts a new inode that adds nothing, and stores a small file that repeats a rotated one', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), 'ok\n')
    await run()
    fs.writeFileSync(path('a.log.1.gz'), gzipSync('ok\n'))
    fs.rmSync(path('a.log'))
    expect(await run()).toMatchObject({ entries: 0, skippedFiles: 1 })
    fs.writeFileSync(path('a.log'), 'ok\n')
    fs.rmSync(path('a.log.1.gz'))
    expect(await run()).toMatchObject({ entries: 1, skippedFiles: 0 })
  })

  it('stores small files with equal bytes under different names, and across rotations', async () => {
    const { path, run } = await setUp()
    for (let night = 1; night <= 5; night++) {
      fs.mkdirSync(path(`day${night}`))
      for (const name of ['backup.log', `day${night}/result.txt`]) fs.writeFileSync(path(name), 'ok\n')
      expect(await run()).toMatchObject({ entries: 2, unread: [] })
      fs.renameSync(path('backup.log'), path(`backup.log.${night}`))
      for (const name of [`backup.log.${night - 2}`, `day${night}`])
        fs.rmSync(path(name), { recursive: true, force: true })
      expect((await run()).entries).toBe(0)
    }
  })

  it('stores a small file once if it first sees it in the middle of copytruncate', async () => {
    const { path, run, stored } = await setUp()
    fs.writeFileSync(path('a.log.1'), 'a\n')
    fs.utimesSync(path('a.log.1'), 1, 1)
    fs.writeFileSync(path('a.log'), 'a\nb\n')
    await run({ settleMs: 600_000 })
    fs.truncateSync(path('a.log'))
    await run()
    expect(await stored()).toEqual(['a', 'b'])
  })

  it('reads the successor of a file that was removed while it was being identified', async () => {
    const { wal, path, follow } = await setUp()
    fs.writeFileSync(path('a.log.1'), 'old\n')
    const { read } = OpenFile.prototype
    const slow = vi.spyOn(OpenFile.prototype, 'read').mockImplementationOnce(async function (this: OpenFile, ...range) {
      fs.rmSync(path('a.log.1'))
      await sleep(300)
      return read.apply(this, range)
    })
    onTestFinished(() => slow.mockRestore())
    follow()
    await wal.waitForCommit(1)
    fs.writeFileSync(path('a.log'), 'new\n')
    await eventually(() => expect(wal.committedIndex).toBe(2))
  })

  it('stores a small file once during copytruncate, even if it begins with all bytes of a deleted one', async () => {
    const { path, run, stored } = await setUp()
    fs.writeFileSync(path('a.log.2'), 'header\n')
    await run()
    fs.writeFileSync(path('a.log.1'), 'header\na\n')
    fs.utimesSync(path('a.log.1'), 1, 1)
    fs.writeFileSync(path('a.log'), 'header\na\nb\n')
    fs.rmSync(path('a.log.2'))
    await run({ settleMs: 600_000 })
    fs.truncateSync(path('a.log'))
    await run()
    expect((await stored()).filter(line => line !== 'header')).toEqual(['a', 'b'])
  })

  it('compares two present files by their sizes, however little of the first is stored', async () => {
    const { path, run } = await setUp()
    const content = `a\n${'b'.repeat(2000)}`
    fs.writeFileSync(path('a.log'), content)
    await run()
    fs.writeFileSync(path('b.log'), content)
    expect((await run()).entries).toBe(0)
  })

  it('refuses a new name for a stored file, but not for other files', async () => {
    const { path, run } = await setUp()
    for (const name of ['a', 'b']) fs.writeFileSync(path(name), 'ok\n')
    await run({ name: 'first', match: /a/ })
    await expect(run()).rejects.toMatchObject({ code: 'WAL_MISMATCH', message: expect.stringContaining("'first'") })
    expect((await run({ match: /b/ })).entries).toBe(1)
  })

  it.each(['\ufeff', ''])('refuses UTF-16 in both byte orders (%#)', async mark => {
    const { path, run } = await setUp()
    const bytes = Buffer.from(`${mark}line\n`, 'utf16le')
    fs.writeFileSync(path('little'), bytes)
    fs.writeFileSync(path('big'), bytes.swap16())
    const refusal = { isRefused: true, message: expect.stringContaining('UTF-16') }
    expect(await run()).toMatchObject({ entries: 0, unread: [refusal, refusal] })
  })

  it('lists earlier cumulative exports as copies, also after a restart', async () => {
    const { path, run } = await setUp()
    for (let day = 1; day <= 3; day++) {
      fs.writeFileSync(path(`to-day-${day}.csv`), lines('row', 100 * day))
      const report = await run()
      expect([report.entries, reasons(report)]).toEqual([100, Array(day - 1).fill(['copy', false])])
    }
  })

  it("waits for an upload that repeats a stored file, even with edited: 'store'", async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', 3000))
    await run()
    fs.writeFileSync(path('a.log'), lines('a', 2000))
    expect((await run({ edited: 'store', settleMs: 600_000 })).entries).toBe(0)
    fs.writeFileSync(path('a.log'), lines('a', 3001))
    expect((await run()).entries).toBe(1)
  })
})

describe('gzip', () => {
  it.each([
    ['a.log-1', 'a.log-1.gz', 2],
    ['a.log-1', 'a.log-1.gz', 200],
    ['a.log.gz', 'a.log', 2],
  ])('takes %s and then %s with the same %i lines for one file', async (first, second, count) => {
    const { wal, path, run, warnings } = await setUp()
    for (const name of [first, second]) {
      fs.writeFileSync(path(name), name.endsWith('.gz') ? gzipSync(lines('a', count)) : lines('a', count))
      await run()
    }
    expect([reasons(await run()), wal.lastIndex, warnings()]).toEqual([[['copy', false]], count, []])
  })

  it('lets a last line wait for its newline, and reports it', async () => {
    const { path, run, stored, warnings } = await setUp()
    for (const member of ['a\nb', 'c\nd']) {
      fs.appendFileSync(path('a.gz'), gzipSync(member))
      expect(reasons(await run())).toEqual([['unterminated', false]])
    }
    expect(warnings()).toContain('a file is not read to its end')
    await run({ unterminated: 'keep' })
    expect(await stored()).toEqual(['a', 'bc', 'd'])
  })

  it('reads gzip with several members, and no line of a damaged or otherwise compressed file', async () => {
    const { path, run } = await setUp()
    const whole = gzipSync(lines('a', 30_000))
    fs.writeFileSync(path('a.gz'), whole.subarray(0, -100))
    fs.writeFileSync(path('b.gz'), Buffer.concat([gzipSync(lines('b', 3)), gzipSync('last\n')]))
    fs.writeFileSync(path('c.zst'), Buffer.from('28b52ffd0a0a0a0a', 'hex'))
    await eventually(async () => expect(reasons(await run())).toEqual(Array(2).fill(['unreadable', true])))
    fs.writeFileSync(path('a.gz'), whole)
    expect((await run()).entries).toBe(30_000)
    expect((await run()).entries).toBe(0)
  })

  it.each([1, 200_000])('refuses a file with a member after %i zeros, but not one that ends with them', async count => {
    const { path, run } = await setUp()
    const padded = (name: string) => Buffer.concat([gzipSync(lines(name, 3)), Buffer.alloc(count)])
    fs.writeFileSync(path('a.gz'), padded('a'))
    fs.writeFileSync(path('b.gz'), Buffer.concat([padded('b'), gzipSync('later\n')]))
    expect(await run()).toMatchObject({ entries: 3, unread: [{ path: path('b.gz'), isRefused: true }] })
  })

  it('does not decompress a stored file again, but notices an appended member of the same size', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log.1.gz'), gzipSync(lines('a', 100)))
    await run()
    const gunzip = vi.spyOn(OpenFile.prototype, 'gunzip')
    onTestFinished(() => gunzip.mockRestore())
    fs.renameSync(path('a.log.1.gz'), path('a.log.2.gz'))
    fs.writeFileSync(path('a.log'), 'new\n')
    expect(await run()).toMatchObject({ entries: 1, unread: [] })
    expect(gunzip).not.toHaveBeenCalled()

    fs.appendFileSync(path('a.log.2.gz'), gzipSync(lines('b', 100)))
    expect((await run()).entries).toBe(100)
  })
})

describe('links', () => {
  it.runIf(canLinkFiles())("reads the rotated files of a link's target, even while the target is missing", async () => {
    const { root, path, run, stored } = await setUp()
    const target = join(root, '0.log')
    fs.writeFileSync(target, 'a\n')
    fs.symlinkSync(target, path('web.log'))
    await run({ match: /web\.log$/ })
    fs.appendFileSync(target, 'b\n')
    fs.copyFileSync(target, `${target}.1`)
    fs.rmSync(target)
    await run({ match: /web\.log$/ })
    expect(await stored()).toEqual(['a', 'b'])
  })

  it.runIf(canLinkDirectories())('selects a file by any of its paths, reads it once, and ends a loop', async () => {
    const { inbox, path, run } = await setUp()
    fs.mkdirSync(path('a'))
    fs.writeFileSync(path('a/app.log'), 'a\n')
    linkDirectory(path('a'), path('current'))
    linkDirectory(inbox, path('a/up'))
    expect(await run({ match: /^current\// })).toMatchObject({ entries: 1, unread: [] })
    expect(await run()).toMatchObject({ entries: 0, unread: [] })
  })
})
