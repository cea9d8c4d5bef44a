import * as fs from 'node:fs'
import { gzipSync } from 'node:zlib'
import { describe, expect, it, vi } from 'vitest'
import { eventually, lines, NEVER_SETTLES, reasons, rotations, setUp } from './rig.js'

const RECORDS = { recordStart: /^R\d+ /, parse: (data: string) => ({ data }) }
const BUSY = { ...RECORDS, ...NEVER_SETTLES }

const record = (id: number) => `R${id} failed\n  at ${id}`
const records = (...ids: number[]) => ids.map(id => `${record(id)}\n`).join('')

function writeInOrder(path: (name: string) => string, files: Record<string, string | Buffer>): void {
  for (const [time, [name, content]] of Object.entries(files).entries()) {
    fs.writeFileSync(path(name), content)
    fs.utimesSync(path(name), time, time)
  }
}

describe('recordStart', () => {
  it('requires parse', async () => {
    const { run } = await setUp()
    await expect(run({ recordStart: /^R/ })).rejects.toThrow("needs 'parse'")
  })

  it('keeps records whole if a call ends after any byte', async () => {
    const { path, run, stored } = await setUp({ sync: 'never' })
    for (const byte of Buffer.from('\ufeffé\r\n b\r\nc\nBy\n\nd\n')) {
      fs.appendFileSync(path('a.log'), Buffer.of(byte))
      await run({ ...BUSY, recordStart: /^(?!By)\S/gy })
    }
    expect(reasons(await run(BUSY))).toEqual([['unterminated', false]])
    await run(RECORDS)
    expect(await stored()).toEqual(['é\r\n b', 'c\nBy\n', 'd'])
  })

  it.each([-2, 0, 1])('resumes at a record that begins %i bytes after the end of a block', async distance => {
    const { path, run, stored } = await setUp()
    const all = ['R1 a\n'.padEnd((128 << 10) + distance - 1, 'x'), 'R2 '.padEnd(300_000, 'y')]
    fs.writeFileSync(path('a.log'), `${all.join('\n')}\n`)
    expect((await run(BUSY)).entries).toBe(1)
    await run(RECORDS)
    expect(await stored()).toEqual(all)
  })

  it.each(['R2 fai', 'R', '  at'])(
    'stores the record before the torn line %j once the file has settled',
    async torn => {
      const { path, run, stored } = await setUp()
      fs.writeFileSync(path('a.log'), records(1) + torn)
      expect(reasons(await run(RECORDS))).toEqual([['unterminated', false]])
      await run({ ...RECORDS, unterminated: 'keep' })
      fs.appendFileSync(path('a.log'), '\n  late\n')
      await run(RECORDS)
      expect(await stored()).toEqual([record(1), torn, '  late'])
    },
  )

  it('passes a record above 16 MiB, or one that is not UTF-8, to onInvalid, and continues', async () => {
    const { path, run, stored } = await setUp()
    const start = `${records(1)}R2 \n${`${'x'.repeat(1 << 20)}\n`.repeat(17)}`
    fs.writeFileSync(path('a.log'), start)
    expect((await run(BUSY)).unread).toMatchObject([
      { isRefused: true, message: expect.stringContaining('recordStart') },
    ])
    fs.appendFileSync(path('a.log'), `R3 \n é\n${records(4)}`, 'latin1')
    const onInvalid = vi.fn()
    await run({ ...RECORDS, onInvalid })
    expect(onInvalid.mock.calls.map(([{ code }, { length }, { offset }]) => [code, length, offset])).toEqual([
      ['WAL_ENTRY_TOO_LARGE', 16 << 20, records(1).length],
      ['WAL_INVALID_ENTRY', 6, start.length],
    ])
    expect(await stored()).toEqual([1, 4].map(record))
  })
})

describe('the last record of a busy file', () => {
  it.each([
    ['rename', 'a.log.1'],
    ['rename', 'previous'],
    ['compress', 'a.log.1'],
    ['copytruncate', 'a.log.1'],
    ['copytruncate', 'a__2026-01-01.log'],
    ['rename', '../out-of-sight'],
    ['copytruncate', '../out-of-sight'],
  ] as const)('precedes a successor with the same banner after %s to %s', async (how, name) => {
    const { path, follow, stored, scanned } = await setUp()
    fs.writeFileSync(path('a.log'), records(0, 1))
    const stop = follow(BUSY)
    await scanned()
    rotations[how](path('a.log'), path(name))
    fs.appendFileSync(path('a.log'), records(0, 2, 3))
    await eventually(async () => expect(await stored()).toEqual([0, 1, 0, 2].map(record)))
    expect(await stop()).toMatchObject({ entries: 4, vanishedFiles: 0 })
  })

  it.each([
    ['deleted', (file: string) => fs.rmSync(file)],
    ['overwritten', (file: string) => fs.writeFileSync(file, records(1000))],
  ])('is stored if it is the only one, and the file is %s', async (_, destroy) => {
    const { path, follow, stored, scanned } = await setUp()
    fs.writeFileSync(path('a.log'), records(1))
    follow(BUSY)
    await scanned()
    destroy(path('a.log'))
    await eventually(async () => expect(await stored()).toEqual([record(1)]))
  })

  it.each([
    ['a.log.2', 'a.log.1', [1, 2]],
    ['b-2026-01-01.log', 'b-2026-01-02.log', [1, 2]],
    ['worker-1', 'worker-2', [2]],
    ['a.log', 'a.log.1', [2]],
  ])('ends only at a successor, if %s is written before %s', async (first, second, ids) => {
    const { path, run, stored } = await setUp()
    fs.writeFileSync(path('a.log'), '')
    fs.writeFileSync(path(first), records(1))
    fs.utimesSync(path(first), 1, 1)
    fs.writeFileSync(path(second), records(2, 3))
    await run(BUSY)
    expect(await stored()).toEqual(ids.map(record))
  })

  it.each([
    ['compress', 'running'],
    ['copytruncate', 'running'],
    ['compress', 'down'],
    ['rename', 'down'],
  ] as const)('precedes its successor after %s to an unrelated name, while the program is %s', async (how, state) => {
    const { wal, path, follow, run, stored, scanned } = await setUp()
    fs.writeFileSync(path('a.log'), lines('banner', 100) + records(1))
    const stop = follow(BUSY)
    await scanned()
    if (state === 'down') await stop()
    rotations[how](path('a.log'), path('archive'))
    fs.appendFileSync(path('a.log'), records(2, 3))
    // Compression can end before or after the successor's last write.
    const writtenAt = Date.now() / 1000 + (how === 'compress' && state === 'running' ? -1 : 1)
    fs.utimesSync(path('a.log'), writtenAt, writtenAt)
    await (state === 'down' ? run(BUSY) : scanned())
    await wal.sync()
    expect((await stored()).slice(1)).toEqual([1, 2].map(record))
  })

  it('precedes a rotated successor if an empty file was compressed between them', async () => {
    const { path, run, stored } = await setUp()
    const files = { 'a.log.1': records(1), 'a.log.2.gz': gzipSync(''), 'a.log.3': records(2, 3), 'a.log': '' }
    writeInOrder(path, files)
    await run(BUSY)
    expect(await stored()).toEqual([1, 2].map(record))
  })

  it('precedes a successor that gets its first bytes after the rotation was seen', async () => {
    const { wal, path, follow, stored, scanned } = await setUp()
    fs.writeFileSync(path('a.log.1'), records(1))
    fs.writeFileSync(path('a.log'), '')
    follow(BUSY)
    await scanned()
    fs.appendFileSync(path('a.log'), records(2, 3))
    await wal.waitForCommit(1)
    expect((await stored())[0]).toBe(record(1))
  })

  it('precedes the next file if the active one is truncated during the scan', async () => {
    const { path, run, stored } = await setUp()
    const files = { older: records(0, 9), 'a.log.1': records(1), 'a.log.2': records(2, 3), 'a.log': records(4) }
    writeInOrder(path, files)
    function parse(data: string) {
      if (data === record(0)) rotations.copytruncate(path('a.log'), path('a.log.3'))
      return { data }
    }
    await run({ ...BUSY, parse })
    expect(await stored()).toEqual([0, 1, 2, 3].map(record))
  })

  it('does not end where an unfinished copy ends', async () => {
    const { path, run, stored } = await setUp()
    const ids = Array.from({ length: 100 }, (_, i) => i)
    fs.writeFileSync(path('a.log.1'), `${records(...ids)}R100 failed\n`)
    fs.writeFileSync(path('a.log'), records(...ids, 100, 101))
    await run(BUSY)
    expect(await stored()).toEqual([...ids, 100].map(record))
  })

  it('is stored whole if it is completed and the file is moved away during a call with once', async () => {
    const { path, run, stored, warnings } = await setUp()
    fs.writeFileSync(path('a.log'), `${records(1)}R2 failed\n`)
    function parse(data: string) {
      if (data === record(1)) {
        fs.appendFileSync(path('a.log'), '  at 2\n')
        fs.renameSync(path('a.log'), path('../old'))
      }
      return { data }
    }
    await run({ ...BUSY, parse })
    rotations.compress(path('../old'), path('a.log.1'))
    await run(RECORDS)
    expect(await stored()).toEqual([1, 2].map(record))
    expect(warnings()).toEqual([])
  })

  it.each([
    ['truncated', ''],
    ['overwritten', 'x'.repeat(records(1, 2).length)],
  ])('is stored as it was last read if the open file is %s and then deleted', async (_, content) => {
    const { path, run, stored, warnings } = await setUp()
    fs.writeFileSync(path('a.log'), records(1, 2))
    fs.writeFileSync(path('b.log'), records(3, 4))
    function parse(data: string) {
      if (data === record(3)) {
        fs.writeFileSync(path('a.log'), content)
        fs.rmSync(path('a.log'))
      }
      return { data }
    }
    await run({ ...BUSY, parse })
    expect(await stored()).toEqual([1, 3, 2].map(record))
    expect(warnings()).toEqual([])
  })

  it('waits again if the file grows after it has departed', async () => {
    const { wal, path, follow, stored, scanned } = await setUp()
    fs.writeFileSync(path('a.log'), records(1))
    follow(BUSY)
    await scanned()
    fs.renameSync(path('a.log'), path('../old'))
    await wal.waitForCommit(1)
    fs.appendFileSync(path('../old'), 'R2 failed\n')
    await scanned()
    fs.appendFileSync(path('../old'), `  at 2\n${records(3)}`)
    await wal.waitForCommit(2)
    expect(await stored()).toEqual([1, 2].map(record))
  })
})
