import { rmSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { MAX_BATCH_ENTRIES } from '../../src/common/batch-limits.js'
import { shareWal } from '../../src/extensions/shared/index.js'
import { type AppendableWal, command, json, openWal, text, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'

type Way<Log> = [name: string, append: (wal: Log, values: string[]) => Promise<unknown>]

const ON_EVERY_LOG: Way<AppendableWal<string>>[] = [
  ['appendBatch()', (wal, values) => wal.appendBatch(values)],
  ['appendEntries()', (wal, values) => wal.appendEntries(values.map(data => ({ data })))],
  ['a stream', (wal, values) => pipeline([values], wal.writable({ input: 'batch' }))],
  ['a producer', (wal, values) => pipeline([values], wal.writable({ input: 'batch', producer: { id: 'p' } }))],
  ['onInvalid', (wal, values) => pipeline([values], wal.writable({ input: 'batch', onInvalid: rethrow }))],
]
const ON_A_WRITER: Way<Wal<string>>[] = [
  [
    'command()',
    (wal, values) =>
      command(wal, ({ append }) => {
        for (const value of values) append('k', value)
      }),
  ],
  [
    'update()',
    (wal, values) =>
      scanLog(wal, 'count', { initial: () => 0, evolve: n => n + 1, encoding: json<number>() }).update(() => values),
  ],
]

function directory(): string {
  const path = tempDirectory('batch')
  onTestFinished(() => rmSync(path, { recursive: true }))
  return path
}

function rethrow(error: Error): never {
  throw error
}

describe.each([
  ['a file log', openWal, [...ON_EVERY_LOG, ...ON_A_WRITER]],
  ...(CAN_SHARE ? [['a shared log', shareWal, ON_EVERY_LOG]] : []),
] as [string, typeof openWal, Way<Wal<string>>[]][])('%s', (_, open, ways) => {
  it.each(ways)('stops encoding at maxBatchBytes in %s', async (_, append) => {
    const encode = vi.fn(text().encode)
    const encoding = { name: 'counted', encode, decode: String }
    await using wal = await open(directory(), { encoding, maxEntryBytes: 1000, maxBatchBytes: 10_000 })
    const refused = append(wal, Array(500).fill('a'.repeat(1000)))
    await expect(refused).rejects.toMatchObject({ code: 'WAL_BATCH_TOO_LARGE' })
    expect(encode).toHaveBeenCalledTimes(11)
    expect(await wal.append('next')).toBe(1)
  })

  it.each(ways)('refuses too many entries in %s', { timeout: 60_000 }, async (_, append) => {
    await using wal = await open(directory(), { encoding: text() })
    const refused = append(wal, Array(MAX_BATCH_ENTRIES + 1).fill('a'))
    await expect(refused).rejects.toMatchObject({ code: 'WAL_BATCH_TOO_LARGE' })
    expect(await wal.append('next')).toBe(1)
  })
})

it.each([
  ['WAL_ENTRY_TOO_LARGE', ['a', 'b'.repeat(1001), 'c']],
  ['WAL_BATCH_TOO_LARGE', Array(11).fill('a'.repeat(1000))],
])('fails a command whole if its function catches %s', async (code, values) => {
  await using wal = await openWal(directory(), { encoding: text(), maxEntryBytes: 1000, maxBatchBytes: 10_500 })
  const refused = command(wal, ({ append }) => Promise.allSettled(values.map(async value => append('k', value))))
  await expect(refused).rejects.toMatchObject({ code })
  expect(await wal.append('next')).toBe(1)
})

it('refuses a deep value without visiting its innermost level', async () => {
  await using wal = await openWal(directory(), { encoding: json() })
  const get = vi.fn(() => 1)
  let value: unknown = Object.defineProperty({}, 'innermost', { get, enumerable: true })
  for (let level = 0; level < 100_000; level++) value = [value]
  await expect(wal.append(value)).rejects.toThrow('nested more than 256 levels')
  expect(get).not.toHaveBeenCalled()
})
