import * as fs from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { followFilesWith } from '../../../src/extensions/files/follow.js'
import { followFiles } from '../../../src/extensions/files/index.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { followWal, health, json, text, type Wal } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { ALL, eventually, lines, reasons, setUp } from './rig.js'

describe('lines', () => {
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
    await wal.sync()
    expect(wal.lastIndex).toBe(1)
    const offsets: number[] = []
    const report = await run({ onInvalid: (_error, _line, { offset }) => offsets.push(offset) })
    expect(offsets).toEqual([1, 3, 5].map(startOf))
    expect([report.entries, report.invalidLines, reasons(report)]).toEqual([1, 3, [['unterminated', false]]])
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

  it("stores each version of a one-line file with unterminated: 'keep'", async () => {
    const { path, run, stored } = await setUp()
    for (const content of ['first and long', 'second', 'third']) {
      fs.writeFileSync(path('status'), content)
      await eventually(async () => expect((await run({ unterminated: 'keep' })).unread).toEqual([]))
    }
    expect(await stored()).toEqual(['first and long', 'second', 'third'])
  })

  it('splits a block into batches if parse() makes its lines much larger', async () => {
    const { path, run } = await setUp({ maxBatchBytes: 1 << 20, maxEntryBytes: 1 << 20 })
    fs.writeFileSync(path('a.log'), 'a\n'.repeat(100))
    expect((await run({ parse: line => ({ data: line.repeat(100_000) }) })).entries).toBe(100)
  })

  it('passes on the start of a line above 16 MiB, and reads the next line', async () => {
    const { path, run, stored } = await setUp()
    fs.writeFileSync(path('a.log'), `a\n${'x'.repeat(17 << 20)}\nb\n`)
    const onInvalid = vi.fn()
    await run({ onInvalid })
    const [error, line, where] = onInvalid.mock.calls[0]!
    expect([error.code, line.length, where]).toEqual([
      'WAL_ENTRY_TOO_LARGE',
      16 << 20,
      { path: path('a.log'), offset: 2 },
    ])
    expect(error.message).not.toContain('maxLineBytes')
    expect(await stored()).toEqual(['a', 'b'])
  })

  it.each([
    ['parse', 'returns a promise', { parse: async () => ({ data: 'a' }), onInvalid() {} }],
    ['parse', 'returns no entry', { parse: JSON.parse, onInvalid() {} }],
    ['onInvalid', 'returns a promise', { parse: () => JSON.parse('?'), onInvalid: () => Promise.reject(new Error()) }],
  ])('rejects with a TypeError and skips nothing if %s %s', async (option, _, options) => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), '{"id":1}\n')
    await expect(run(options as never)).rejects.toMatchObject({
      name: 'TypeError',
      message: expect.stringContaining(option),
    })
    expect((await run()).entries).toBe(1)
  })

  it('refuses recordStart instead of storing a record line by line', async () => {
    const { run } = await setUp()
    await expect(run({ recordStart: /^R/ } as never)).rejects.toThrow("followFiles() has no option 'recordStart'")
  })

  it('takes turns with the event loop while parse() is slow, and resumes after an abort', async () => {
    const { wal, inbox, path, run, stored } = await setUp()
    fs.writeFileSync(path('a.log'), lines('a', 100))
    const clock = new ManualClock()
    const stop = new AbortController()
    function parse(line: string) {
      clock.block(20)
      setImmediate(() => stop.abort())
      return { data: line }
    }
    const report = await followFilesWith(wal, inbox, { ...ALL, once: true, parse, signal: stop.signal }, clock)
    expect(report.entries).toBeLessThan(10)
    expect(report.lagBytes).toBeGreaterThan(0)
    await run()
    expect(await stored()).toEqual(lines('a', 100).trimEnd().split('\n'))
  })

  it('skips only the zeros at the start of a file, and logs each run of zeros', async () => {
    const { path, run, stored, warnings } = await setUp()
    const zeros = (count: number) => '\0'.repeat(count)
    fs.writeFileSync(path('a.log'), `${zeros(100)}a\nb\n${zeros(1000)}c\n`)
    await run()
    expect(await stored()).toEqual(['a', 'b', `${zeros(1000)}c`])
    expect(warnings()).toEqual(Array(2).fill('a file has a run of zero bytes'))
  })
})

describe('the call', () => {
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

  it.each([{ name: 'a' }, { match: /a/ }, undefined])('requires name and match, given %o', async options => {
    const { wal, inbox } = await setUp()
    await expect(followFiles(wal, inbox, options as never)).rejects.toThrow(/'(name|match)'/)
  })

  it('refuses a folder that contains the log, also through a link', async () => {
    const { root, wal, path } = await setUp()
    fs.symlinkSync(root, path('link'), 'junction')
    for (const folder of [root, wal.directory, path('link')])
      await expect(followFiles(wal, folder, { ...ALL, once: true })).rejects.toThrow('is inside it')
    fs.mkdirSync(join(root, 'lo'))
    await followFiles(wal, join(root, 'lo'), { ...ALL, once: true })
  })

  it('leaves out a link to the log, and rejects a missing folder', async () => {
    const { root, wal, path, run } = await setUp()
    fs.writeFileSync(path('a.log'), 'a\n')
    fs.symlinkSync(wal.directory, path('link'), 'junction')
    expect((await run()).entries).toBe(1)
    await expect(followFiles(wal, join(root, 'none'), ALL)).rejects.toMatchObject({ code: 'ENOENT' })
  })

  it('ends at an abort while the log is full, and leaves the backlog in its file', async () => {
    const { wal, path, run } = await setUp({ retention: { maxBytes: 1 << 20, holdForConsumers: ['slow'] } })
    fs.writeFileSync(path('a.log'), lines('a', 200_000))
    const stop = new AbortController()
    const following = run({ signal: stop.signal })
    await eventually(() => expect(health(wal).reasons.join()).toContain('wait for the log'))
    stop.abort()
    expect((await following).lagBytes).toBeGreaterThan(2 << 20)
  })

  it('logs the files that are removed or truncated while the log is full', async () => {
    const { wal, path, follow, warnings } = await setUp({
      retention: { maxBytes: 1 << 20, holdForConsumers: ['slow'] },
    })
    const lag = () => Number(/At least (\d+) bytes/.exec(health(wal).reasons.join())?.[1])
    fs.writeFileSync(path('a.log'), lines('a', 100_000))
    const stop = follow()
    await eventually(() => expect(lag()).toBeGreaterThan(0))
    const before = lag()
    for (const name of ['b', 'c']) fs.writeFileSync(path(name), lines(name, 100_000))
    await eventually(() => expect(lag()).toBeGreaterThan(before + lines('b', 150_000).length))
    fs.rmSync(path('b'))
    fs.truncateSync(path('c'))
    await eventually(() => expect(lag()).toBeLessThanOrEqual(before))
    expect((await stop()).vanishedFiles).toBe(2)
    expect(warnings()).toContain('a file vanished before it was read to its end')
  })

  it('resolves at once if the signal has aborted', async () => {
    const { path, run } = await setUp()
    fs.writeFileSync(path('a.log'), 'a\n')
    expect((await run({ signal: AbortSignal.abort() })).entries).toBe(0)
    expect((await run()).entries).toBe(1)
  })

  it('rejects if the log is already closed', async () => {
    const { wal, run } = await setUp()
    await wal.close()
    await expect(run({ once: false })).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  })

  it('refuses a follower', async () => {
    const { wal, inbox } = await setUp()
    const follower = await followWal(wal.directory, { encoding: text() })
    onTestFinished(() => follower.close())
    await expect(followFiles(follower as never, inbox, ALL)).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
  })

  it.runIf(CAN_SHARE)('refuses a shared log, but runs in its onOwner', async () => {
    const { root, inbox, path } = await setUp()
    fs.writeFileSync(path('a.log'), 'a\n')
    const shared = await shareWal(join(root, 'shared'), {
      encoding: text(),
      onOwner: async (wal, signal) => void (await followFiles(wal, inbox, { ...ALL, signal })),
    })
    onTestFinished(() => shared.close())
    await expect(followFiles(shared as never, inbox, ALL)).rejects.toThrow(/a log from openWal.*onOwner/)
    expect((await shared.tail({ from: 1 }).next()).value).toMatchObject({ data: 'a' })
  })
})
