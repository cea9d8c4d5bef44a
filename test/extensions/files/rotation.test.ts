import * as fs from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { describe, expect, it } from 'vitest'
import { canLinkFiles } from '../../helpers/platform.js'
import { lines, reasons, rotations, setUp } from './rig.js'

describe('a job that writes the same bytes each night', () => {
  it.each(['compress', 'copytruncate'] as const)('is stored under %s, also once old files are deleted', async how => {
    const { path, run } = await setUp()
    for (let night = 1; night <= 5; night++) {
      fs.appendFileSync(path('job.log'), 'backup ok\n')
      expect((await run()).entries).toBe(1)
      rotations[how](path('job.log'), path(`job.log.${night}`))
      for (const end of ['', '.gz']) fs.rmSync(path(`job.log.${night - 2}${end}`), { force: true })
      expect(await run()).toMatchObject({ entries: 0, unread: [] })
    }
  })

  it('is logged if an unread file is taken for the continuation of a deleted rotated one', async () => {
    const { path, run, warnings } = await setUp()
    fs.writeFileSync(path('job.log.1'), 'ok\nok\n')
    await run()
    fs.writeFileSync(path('job.log.2'), 'ok\nok\nok\n')
    fs.rmSync(path('job.log.1'))
    await run()
    expect(warnings()).toEqual(['a file is taken for a renamed copy'])
  })
})

describe('edits and rotation', () => {
  const edited = lines('a', 2000).replace('a 100 ', 'a hundred ')

  it('refuses an edit of a rotated file', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log.1'), lines('a', 2000))
    await run()
    fs.writeFileSync(path('a.log'), lines('b', 10))
    await run()
    fs.writeFileSync(path('a.log.1'), edited)
    const report = await run()
    expect([report.entries, reasons(report)]).toEqual([0, [['edited', true]]])
  })

  it('keeps refusing an edited file after it has been rotated and has a successor', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', 2000))
    await run()
    fs.writeFileSync(path('a.log'), edited)
    fs.renameSync(path('a.log'), path('a.log.1'))
    fs.writeFileSync(path('a.log'), lines('b', 10))
    expect((await run()).entries).toBe(10)
    const report = await run()
    expect([report.entries, reasons(report)]).toEqual([0, [['edited', true]]])
  })

  it('finds the original of a gzip file, although a longer deleted file has the same banner', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log.1'), lines('banner', 20) + lines('busy', 2000))
    fs.writeFileSync(path('a.log'), lines('banner', 20) + lines('quiet', 100))
    await run()
    fs.appendFileSync(path('a.log'), 'last\n')
    rotations.compress(path('a.log'), path('a.log.1'))
    fs.rmSync(path('a.log.1'))
    expect(await run()).toMatchObject({ entries: 1, unread: [] })
  })

  it('refuses a mirrored file that has lost its end and has new lines', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log.1'), lines('a', 3000))
    await run()
    fs.writeFileSync(path('a.log.1'), lines('a', 2000) + lines('boot', 5))
    expect((await run()).unread).toMatchObject([{ isRefused: true, message: expect.stringContaining('lost its end') }])
  })

  it('does not take a new file for an edit of a deleted rotated one with the same banner', async () => {
    const { path, run } = await setUp()
    for (let day = 1; day <= 5; day++) {
      fs.writeFileSync(path('a.log'), lines('a long banner', 50) + lines(`day ${day}`, 2))
      expect(await run()).toMatchObject({ entries: 52, unread: [] })
      fs.appendFileSync(path('a.log'), lines('later', 100))
      fs.renameSync(path('a.log'), path(`a.log.${day}`))
      fs.rmSync(path(`a.log.${day - 2}`), { force: true })
      expect(await run()).toMatchObject({ entries: 100, unread: [] })
    }
  })
})

describe('a date before the extension', () => {
  it.each([2, 2000])('marks the copy of a file with %i lines, even if a line was read after the copy', async count => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', count + 1))
    await run()
    fs.writeFileSync(path('a__2026-01-01_00-00-00.log'), lines('a', count))
    fs.truncateSync(path('a.log'))
    const report = await run()
    expect([report.entries, reasons(report)]).toEqual([0, [['copy', false]]])
  })
})

describe('a name that ends in a number', () => {
  it.each(['.1', '-20260101', '.2.gz'])('is selected with the suffix %s', async suffix => {
    const { path, run } = await setUp()
    for (const name of ['node-1', 'node-12'])
      fs.writeFileSync(path(name + suffix), suffix.endsWith('.gz') ? gzipSync(`${name}\n`) : `${name}\n`)
    expect((await run({ match: /^node-1$/ })).entries).toBe(1)
  })

  it.runIf(canLinkFiles())('is read after its rotation if it is the target of a link', async () => {
    const { root, path, run, stored } = await setUp()
    const target = join(root, 'out-8080')
    fs.writeFileSync(`${target}.1`, 'a\n')
    fs.writeFileSync(join(root, 'out-8081'), 'other\n')
    fs.symlinkSync(target, path('web.log'))
    await run()
    expect(await stored()).toEqual(['a'])
  })
})

describe("unterminated: 'keep'", () => {
  const keep = { unterminated: 'keep' } as const

  it.each(['\n', '\r\n'])('stores no empty entry if the newline %j comes later', async newline => {
    const { path, run, stored } = await setUp()
    for (const bytes of ['a', `${newline}b`, `${newline}${newline}c`]) {
      fs.appendFileSync(path('a.log'), bytes)
      await run(keep)
    }
    expect(await stored()).toEqual(['a', 'b', '', 'c'])
  })

  it('recognizes a file whose kept line was continued before it was compressed', async () => {
    const { path, run, stored } = await setUp()
    fs.writeFileSync(path('a.log'), 'a\nb')
    await run(keep)
    fs.writeFileSync(path('a.log.1.gz'), gzipSync('a\nbc\n'))
    fs.rmSync(path('a.log'))
    await run(keep)
    expect(await stored()).toEqual(['a', 'b', 'c'])
  })
})
