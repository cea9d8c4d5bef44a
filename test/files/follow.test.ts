import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { gzipSync } from 'node:zlib'
import { expect, it, onTestFinished, vi } from 'vitest'
import { type FollowFilesOptions, followFiles } from '../../src/files/index.js'
import { health, json, openWal, text, type Wal } from '../../src/index.js'

const ALL = { name: 'all', match: /./ }

async function setUp(options: object = {}) {
  const root = fs.mkdtempSync(join(tmpdir(), 'walrus-files-'))
  const inbox = join(root, 'inbox')
  fs.mkdirSync(inbox)
  const open = async (name: string) => {
    const wal = (await openWal(join(root, name), { encoding: text(), ...options })) as Wal<unknown>
    onTestFinished(() => wal.close())
    return wal
  }
  onTestFinished(() => fs.rmSync(root, { recursive: true }))
  const wal = await open('log')
  const path = (name: string) => join(inbox, name)
  const run = (more?: Partial<FollowFilesOptions>, log = wal) =>
    followFiles(log, inbox, { ...ALL, once: true, settleMs: 1e-3, ...more })
  const stored = async () => {
    const values: unknown[] = []
    for await (const { data } of wal.replay()) values.push(data)
    return values
  }
  return { root, inbox, wal, open, path, run, stored }
}

const lines = (name: string, count: number) => Array.from({ length: count }, (_, i) => `${name} ${i} ......\n`).join('')
const reasons = ({ unread }: Awaited<ReturnType<typeof followFiles>>) => unread.map(f => [f.reason, f.isRefused])

it('stores JSON lines byte for byte, and locates invalid ones across blocks', async () => {
  const { wal, path, run } = await setUp({ encoding: json() })
  const parts = [
    '\ufeff{"a": 1.0}\r\n',
    'bad\n',
    `"${'x'.repeat(300_000)}"\n`,
    `${'y'.repeat(200_000)}\n`,
    '\n',
    '{\n',
    '2',
  ]
  fs.writeFileSync(path('a.log'), parts.join(''))
  const startOf = (i: number) => Buffer.byteLength(parts.slice(0, i).join(''))

  await expect(run()).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY', offset: startOf(1) })
  const offsets: number[] = []
  const report = await run({ onInvalid: (_error, _line, { offset }) => offsets.push(offset) })
  expect(offsets).toEqual([1, 3, 5].map(startOf))
  expect([report.entries, report.invalidLines, reasons(report)]).toEqual([2, 3, [['unterminated', false]]])
  expect(String((await wal.readable({ as: 'ndjson', from: 1, live: false }).toArray()).join(''))).toContain(
    '{"a": 1.0}',
  )
})

it('passes lines to parse(), which can skip, key or reject them', async () => {
  const { wal, path, run, stored } = await setUp({ encoding: json() })
  fs.writeFileSync(path('a.csv'), 'id\n1\nthrow\nlong\n2\n')
  const parse = (line: string) => {
    if (line === 'throw') throw new Error('no')
    return line === 'id' ? undefined : { key: line === 'long' ? 'k'.repeat(300) : line, data: { line } }
  }
  expect(await run({ parse, onInvalid() {} })).toMatchObject({ entries: 2, invalidLines: 2 })
  expect([await stored(), await wal.version('2')]).toEqual([[{ line: '1' }, { line: '2' }], 1])
})

it.each(['binary', 'ndjson'])('fits empty and overlong lines into a small %s log', async format => {
  const { path, run } = await setUp({ format, retention: { maxBytes: 1 << 20 } })
  fs.writeFileSync(path('a.log'), `${'\n'.repeat(50_000)}${'x'.repeat(600_000)}\n${'"'.repeat(60_000)}\n`)
  expect(await run({ onInvalid() {} })).toMatchObject({ entries: 50_001, invalidLines: 1 })
})

it('reads gzip with several members, and no line of a damaged or otherwise compressed file', async () => {
  const { path, run } = await setUp()
  const whole = gzipSync(lines('a', 30_000))
  fs.writeFileSync(path('a.gz'), whole.subarray(0, -100))
  fs.writeFileSync(path('b.gz'), Buffer.concat([gzipSync(lines('b', 3)), gzipSync('last')]))
  fs.writeFileSync(path('c.zst'), Buffer.from('28b52ffd0a0a0a0a', 'hex'))
  await vi.waitFor(async () => expect(reasons(await run())).toEqual(Array(2).fill(['unreadable', true])))
  fs.writeFileSync(path('a.gz'), whole)
  expect((await run()).entries).toBe(30_000)
  expect((await run()).entries).toBe(0)
})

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

it("stores each version of a one-line file with unterminated: 'keep'", async () => {
  const { path, run, stored } = await setUp()
  for (const content of ['first and long', 'second', 'third']) {
    fs.writeFileSync(path('status'), content)
    await vi.waitFor(async () => expect((await run({ unterminated: 'keep' })).unread).toEqual([]))
  }
  expect(await stored()).toEqual(['first and long', 'second', 'third'])
})

it('fails health() while two large files are equal, and stores the copy once it differs', async () => {
  const { wal, path, run } = await setUp()
  for (const name of ['a.log', 'b.log']) fs.writeFileSync(path(name), lines('a', 2000))
  const stop = new AbortController()
  const following = run({ once: false, pollMs: 20, signal: stop.signal })
  await vi.waitFor(() => expect(health(wal).reasons).toEqual([expect.stringContaining('the same bytes')]), 10_000)
  await expect(run()).rejects.toMatchObject({ code: 'WAL_PRODUCER_ACTIVE' })
  for (const name of ['a', 'b']) fs.appendFileSync(path(`${name}.log`), `${name} differs\n`)
  await vi.waitFor(() => expect([wal.committedIndex, health(wal).ok]).toEqual([4002, true]), 10_000)
  stop.abort()
  expect((await following).entries).toBe(4002)
})

it.each([
  ['WAL_CLOSED', (wal: Wal<unknown>) => wal.close()],
  ['WAL_TRUNCATED', (wal: Wal<unknown>) => wal.truncateAfter(1)],
])('rejects with %s', async (code, interrupt) => {
  const { wal, path, run } = await setUp()
  fs.writeFileSync(path('a.log'), lines('a', 3))
  const rejected = expect(run({ once: false })).rejects.toMatchObject({ code })
  await wal.waitForCommit(3)
  await interrupt(wal)
  await rejected
})

it('ends at an abort while the log is full, and reports the lag', async () => {
  const { wal, path, run } = await setUp({ retention: { maxBytes: 1 << 20, holdForConsumers: ['slow'] } })
  fs.writeFileSync(path('a.log'), lines('a', 1_000_000))
  const stop = new AbortController()
  const following = run({ signal: stop.signal })
  await vi.waitFor(() => expect(health(wal).reasons.join()).toContain('wait for the log'), 10_000)
  stop.abort()
  expect((await following).lagBytes).toBeGreaterThan(1 << 20)
})

it('refuses files beyond the limit until others are removed, and continues from a backup', async () => {
  const { root, wal, open, path, run } = await setUp({ sync: 'never' })
  for (let i = 0; i < 900; i++) fs.writeFileSync(path(`job${i}`), lines(`job${i}`, 1))
  expect(await run()).toMatchObject({ entries: 900, unread: [] })
  await wal.backup(join(root, 'backup'))
  for (const name of ['a', 'b', 'c']) fs.writeFileSync(path(name), lines(name, 1))
  expect(reasons(await run())).toEqual(Array(3).fill(['limit', true]))
  await wal.appendBatch(['own'], { producer: { id: 'application', sequence: 1 } })

  for (let i = 0; i < 3; i++) fs.rmSync(path(`job${i}`))
  for (const log of [wal, await open('backup')]) expect(await run({}, log)).toMatchObject({ entries: 3, unread: [] })
  expect((await wal.producers()).length).toBe(901)
}, 120_000)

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

it('counts a file that comes and goes while the log is full', async () => {
  const { wal, path, run } = await setUp({ retention: { maxBytes: 1 << 20, holdForConsumers: ['slow'] } })
  fs.writeFileSync(path('a.log'), lines('a', 200_000))
  const stop = new AbortController()
  const following = run({ signal: stop.signal, pollMs: 10 })
  await vi.waitFor(() => expect(wal.status).toBe('paused'), 10_000)
  fs.writeFileSync(path('b.log'), 'b\n')
  await sleep(500)
  fs.rmSync(path('b.log'))
  await sleep(500)
  stop.abort()
  expect((await following).vanishedFiles).toBe(1)
})

it.each([{ name: 'a' }, { match: /a/ }, undefined])('requires name and match, given %o', async options => {
  const { wal, inbox } = await setUp()
  await expect(followFiles(wal, inbox, options as never)).rejects.toThrow(/'(name|match)'/)
})

it('leaves out the log itself, and rejects a missing folder', async () => {
  const { root, wal, path } = await setUp()
  fs.writeFileSync(path('a.log'), 'a\n')
  expect((await followFiles(wal, root, { ...ALL, once: true })).entries).toBe(1)
  await expect(followFiles(wal, join(root, 'none'), ALL)).rejects.toMatchObject({ code: 'ENOENT' })
})
