// JSON lines that begin with an array of objects: a file of JSON.stringify(rows), or a feed whose records are lists.
import { PassThrough } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { concat, lastValueFrom, NEVER, of } from 'rxjs'
import { describe, expect, test, vi } from 'vitest'
import { z } from 'zod'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json, lines, openWal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { turns, walError } from '../helpers/waiting.js'
import { storedData, WRITE_STREAMS } from './write-streams.js'

const ROWS = [{ n: 1 }, { n: 2 }]
const ARRAY = JSON.stringify(ROWS)
const FEED = `${ARRAY}\n${ARRAY}\n`
const ARRAY_FILES = [ARRAY, `${ARRAY}\n`, `\ufeff${ARRAY}\r\n\r\n`, `\n ${ARRAY}\n `, '[]\n']
const OTHER_FILES: [string, unknown[]][] = [
  [`1\n${ARRAY}\n`, [1, ROWS]],
  ['[{"n":1},2]\n', [[{ n: 1 }, 2]]],
  ['[[1],[2]]', [[[1], [2]]]],
]
const REFUSAL = { code: 'WAL_INVALID_ENTRY', message: expect.stringContaining("lists: 'keep'") }
const schema = z.array(z.object({ n: z.number() }))

describe.each(WRITE_STREAMS)('$method() of $role', ({ open, isAtomic }) => {
  test('refuses an input that is only an array of objects', async () => {
    const { wal, create } = await open()
    for (const file of ARRAY_FILES)
      for (const chunks of [[file], [...file]])
        await expect(pipeline(chunks, create('lines'))).rejects.toMatchObject(REFUSAL)
    expect(wal.lastIndex).toBe(0)
  })

  test('stores any other array as one entry', async () => {
    const { wal, create } = await open()
    for (const [file] of OTHER_FILES) await pipeline([file], create('lines'))
    expect(await storedData(wal)).toEqual(OTHER_FILES.flatMap(([, values]) => values))
  })

  test("stores each list with lists: 'keep'", async () => {
    const { wal, create } = await open()
    for (const file of [ARRAY, FEED]) await pipeline([file], create('lines', undefined, { lists: 'keep' }))
    expect(await storedData(wal)).toEqual([ROWS, ROWS, ROWS])
  })

  if (isAtomic) {
    test('stores several lists without an option', async () => {
      const { wal, create } = await open()
      await pipeline([`${ARRAY}\n`, ARRAY], create('lines'))
      expect(await storedData(wal)).toEqual([ROWS, ROWS])
    })
    return
  }

  test('refuses the first list of a source that stays open', async () => {
    const { wal, create } = await open()
    const stream = create('lines')
    stream.write(`${ARRAY}\n`)
    await expect(finished(stream)).rejects.toMatchObject({ ...REFUSAL, line: 1 })
    expect(wal.lastIndex).toBe(0)
  })

  test('fails with onInvalid too, also after the rest of a line that was cut off', async () => {
    const { wal, create } = await open()
    const onInvalid = vi.fn()
    const piping = pipeline([`2}]\n${FEED}`], create('lines', undefined, { onInvalid }))
    await expect(piping).rejects.toMatchObject({ ...REFUSAL, line: 2 })
    expect([wal.lastIndex, onInvalid.mock.calls.length]).toEqual([0, 1])
  })
})

test.each([undefined, expect.unreachable])(
  'lines() and appendTo() refuse at once with onInvalid: %o',
  async handler => {
    await using wal = await openMemoryWal({ encoding: json() })
    const onInvalid = handler as (() => void) | undefined
    const stage = lines({ as: 'json', onInvalid })
    stage.write(FEED)
    await expect(stage.toArray()).rejects.toMatchObject(REFUSAL)
    const appending = concat(of(FEED), NEVER).pipe(appendTo(wal, { input: 'lines', onInvalid }))
    await expect(lastValueFrom(appending)).rejects.toMatchObject(REFUSAL)
    expect(wal.lastIndex).toBe(0)
  },
)

test('close() stores a first list that has passed another stage', async () => {
  const directory = tempDirectory('lists')
  const wal = await openWal(directory, { encoding: json() })
  const source = lines({ as: 'json', lists: 'keep' })
  const piping = pipeline(source, new PassThrough({ objectMode: true }), wal.writable())
  source.write(`${ARRAY}\n`)
  await turns()
  await Promise.all([walError(piping, 'WAL_CLOSED'), wal.close()])
  await using reopened = await openWal(directory, { encoding: json() })
  expect(await storedData(reopened)).toEqual([ROWS])
})

test('a schema that accepts lists needs no option, also behind lines()', async () => {
  await using wal = await openMemoryWal({ encoding: json({ schema }) })
  await pipeline([ARRAY], wal.writable({ input: 'lines' }))
  await pipeline([ARRAY], wal.atomicWritable({ input: 'lines', idempotencyKey: 'a' }))
  await pipeline([ARRAY], lines({ as: 'json' }), wal.writable())
  await pipeline([ARRAY], lines({ as: 'json' }), wal.atomicWritable({ idempotencyKey: 'b' }))
  expect(await storedData(wal)).toEqual([ROWS, ROWS, ROWS, ROWS])
})

test.each([ARRAY, `${ARRAY}\n`])('lines() passes %j on to a stream of batches', async file => {
  await using wal = await openMemoryWal({ encoding: json() })
  await pipeline([file], lines({ as: 'json' }), wal.writable({ input: 'batch' }))
  await pipeline([file], lines({ as: 'json' }), wal.transform({ input: 'batch' }).resume())
  await expect(pipeline([file], lines({ as: 'json' }), wal.writable())).rejects.toMatchObject(REFUSAL)
  expect(await storedData(wal)).toEqual([...ROWS, ...ROWS])
})

test("an explicit lists: 'refuse' applies with a schema too", async () => {
  await using wal = await openMemoryWal({ encoding: json({ schema }) })
  await expect(pipeline([FEED], wal.writable({ input: 'lines', lists: 'refuse' }))).rejects.toMatchObject(REFUSAL)
  await expect(pipeline([FEED], lines({ as: 'json', lists: 'refuse' }), wal.writable())).rejects.toMatchObject(REFUSAL)
})

test('a stream of objects refuses the option', async () => {
  await using wal = await openMemoryWal({ encoding: json() })
  expect(() => wal.writable({ lists: 'keep' } as never)).toThrow('lists')
  expect(() => wal.atomicWritable({ idempotencyKey: 'a', lists: 'keep' })).toThrow("needs input: 'lines'")
})
