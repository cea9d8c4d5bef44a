import { PassThrough, Readable, type Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { gzipSync } from 'node:zlib'
import { describe, expect, it, vi } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json, text, type Wal } from '../../src/index.js'

const LINES = 'Oslo,5\r\nRome,16\r\n'
const utf16 = () => Buffer.from(`\ufeff${LINES}`, 'utf16le')

describe('with onInvalid', () => {
  it.each([
    ['UTF-16LE', utf16()],
    ['UTF-16BE', utf16().swap16()],
    ['gzip', gzipSync(LINES)],
  ])('a file in %s fails whole, however it is cut into chunks', async (_, file) => {
    for (const chunks of [[file], [...file].map(byte => Buffer.of(byte))]) {
      await using wal = await openMemoryWal({ encoding: text() })
      const onInvalid = vi.fn()
      const imported = pipeline(Readable.from(chunks), wal.writable({ input: 'lines', onInvalid }))
      await expect(imported).rejects.toThrow(/gzip.*UTF-16/)
      expect([wal.lastIndex, onInvalid.mock.calls]).toEqual([0, []])
    }
  })

  it('a first line in Latin-1 is only skipped', async () => {
    await using wal = await openMemoryWal({ encoding: text() })
    const onInvalid = vi.fn()
    await pipeline([Buffer.from('\xe9t\xe9\nok\n', 'latin1')], wal.writable({ input: 'lines', onInvalid }))
    expect([wal.lastIndex, onInvalid.mock.calls.length]).toEqual([1, 1])
  })
})

describe('a CR alone', () => {
  it.each(['Oslo,5\rRome,16\r', 'Oslo,5\rRome,16'])('is refused as the only line ending, in %j', async input => {
    await using wal = await openMemoryWal({ encoding: text() })
    await expect(pipeline([input], wal.writable({ input: 'lines' }))).rejects.toThrow("tr '\\r' '\\n'")
    expect(wal.lastIndex).toBe(0)
  })

  it.each(['10%\r100%\n', 'start\n10%\r100%'])('stays in a line of %j', async input => {
    await using wal = await openMemoryWal({ encoding: text() })
    await pipeline([input], wal.writable({ input: 'lines' }))
    expect((await wal.replay().toArray()).at(-1)?.data).toBe('10%\r100%')
  })
})

it("refuses as: 'bytes' for a log that cannot store bytes", async () => {
  await using wal = await openMemoryWal({ encoding: json() })
  expect(() => wal.writable({ input: 'lines', as: 'bytes' })).toThrow('use a bytes() log')
})

describe('a decoded byte stream', () => {
  const decoded = () => new PassThrough({ encoding: 'utf8' }).end('{"n":1}\n{"n":2}\n')

  it.each<[string, (wal: Wal<unknown>) => Writable]>([
    ['writable()', wal => wal.writable()],
    ['writable() with onInvalid', wal => wal.writable({ onInvalid() {} })],
    ['transform()', wal => wal.transform().resume()],
    ['atomicWritable()', wal => wal.atomicWritable({ idempotencyKey: 'k' })],
  ])('is refused by %s of a json() log', async (_, sink) => {
    await using wal = await openMemoryWal({ encoding: json() })
    await expect(pipeline(decoded(), sink(wal))).rejects.toThrow("input: 'lines'")
    expect(wal.lastIndex).toBe(0)
  })

  it('is split into lines as advised, and a stream of strings stays valid', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    await pipeline(decoded(), wal.writable({ input: 'lines' }))
    await pipeline(Readable.from(['tea']), wal.writable())
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([{ n: 1 }, { n: 2 }, 'tea'])
  })
})
