// A file that arrives in one chunk, or that is one JSON array.
import { once } from 'node:events'
import { Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { concat, firstValueFrom, from, lastValueFrom, NEVER, of, throwError, toArray } from 'rxjs'
import { describe, expect, test, vi } from 'vitest'
import { z } from 'zod'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json, lines, text } from '../../src/index.js'
import { appendTo } from '../../src/streams/rxjs/append-to.js'
import { turns, walError } from '../helpers/waiting.js'
import { storedData, WRITE_STREAMS } from './write-streams.js'

const ARRAY = '[{"n":1},{"n":2}]'
const ROWS = [{ n: 1 }, { n: 2 }]
const ARRAY_FILES = [ARRAY, `${ARRAY}\n`, `\ufeff${ARRAY}\r\n\r\n`, `\n ${ARRAY}\n `, '[]\n']
const ENDED_LATE = { code: 'WAL_INVALID_ENTRY', line: 1, message: expect.stringContaining('Remove its entry') }
const OTHER_FILES: [string, unknown[]][] = [
  [`${ARRAY}\n${ARRAY}`, [ROWS, ROWS]],
  [`1\n${ARRAY}\n`, [1, ROWS]],
  ['[{"n":1},2]\n', [[{ n: 1 }, 2]]],
  ['[[1],[2]]', [[[1], [2]]]],
]

describe.each(WRITE_STREAMS)('$method() of $role', ({ open, isAtomic }) => {
  test('refuses an input that is only an array of objects', async () => {
    const { wal, create } = await open()
    for (const file of ARRAY_FILES)
      for (const chunks of [[file], [...file]])
        await expect(pipeline(chunks, create('lines'))).rejects.toThrow("jq -c '.[]'")
    expect(wal.lastIndex).toBe(0)
  })

  test('stores any other array as one entry', async () => {
    const { wal, create } = await open()
    for (const [file] of OTHER_FILES) await pipeline([file], create('lines'))
    expect(await storedData(wal)).toEqual(OTHER_FILES.flatMap(([, values]) => values))
  })

  if (isAtomic) return

  test.each(['a callback', 'no callback'])('stores the first list of a live source with %s', async kind => {
    const { wal, create } = await open()
    const stream = create('lines')
    if (kind === 'a callback') await new Promise(resolve => stream.write(`${ARRAY}\n`, resolve))
    else {
      stream.write(`${ARRAY}\n`)
      await wal.waitForCommit(1)
    }
    expect(await storedData(wal)).toEqual([ROWS])
    await finished(stream.end(`${ARRAY}\n`))
    expect(await storedData(wal)).toEqual([ROWS, ROWS])
  })

  test('accepts a single list whose write has a callback', async () => {
    const { wal, create } = await open()
    const stream = create('lines')
    await new Promise(resolve => stream.write(`${ARRAY}\n`, resolve))
    await finished(stream.end())
    expect(await storedData(wal)).toEqual([ROWS])
  })

  test('fails if an input that is only an array ends after its line was stored', async () => {
    const { wal, create } = await open()
    const stream = create('lines')
    stream.write(`${ARRAY}\n`)
    await wal.waitForCommit(1)
    await expect(finished(stream.end('\n'))).rejects.toMatchObject(ENDED_LATE)
  })

  test('stores a list before the invalid line that follows it', async () => {
    const { wal, create } = await open()
    const stream = create('lines')
    await expect(pipeline([`${ARRAY}\n{\n`], stream)).rejects.toMatchObject({ line: 2 })
    await wal.waitForCommit(1)
    expect(await storedData(wal)).toEqual([ROWS])
  })
})

describe('an input that is only an array of objects', () => {
  test.each(ARRAY_FILES)('is refused by lines() and appendTo() as %j', async file => {
    await using wal = await openMemoryWal({ encoding: json() })
    await walError(lines({ as: 'json' }).end(file).toArray(), 'WAL_INVALID_ENTRY')
    await walError(lastValueFrom(of(file).pipe(appendTo(wal, { input: 'lines' }))), 'WAL_INVALID_ENTRY')
    expect(wal.lastIndex).toBe(0)
  })

  test('goes to onInvalid', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const invalid: unknown[] = []
    const onInvalid = (error: { line?: number | undefined }, line: Buffer) => invalid.push([error.line, String(line)])
    await pipeline([`${ARRAY}\n\n`], wal.writable({ input: 'lines', onInvalid }))
    expect([wal.lastIndex, invalid]).toEqual([0, [[1, ARRAY]]])
  })

  test('fails lines() and appendTo() if it ends after its line was passed on, also with onInvalid', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const onInvalid = vi.fn()
    async function* slowFile(linePassedOn: Promise<unknown>): AsyncGenerator<string> {
      yield `${ARRAY}\n`
      await linePassedOn
    }

    const appending = from(slowFile(wal.waitForCommit(1))).pipe(appendTo(wal, { input: 'lines', onInvalid }))
    await expect(lastValueFrom(appending)).rejects.toMatchObject(ENDED_LATE)
    const piping = pipeline(slowFile(wal.waitForCommit(2)), lines({ as: 'json', onInvalid }), wal.writable())
    await expect(piping).rejects.toMatchObject(ENDED_LATE)
    expect(onInvalid).not.toHaveBeenCalled()
  })

  test('does not claim an entry if lines() has passed it on to an atomic write', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const splitter = lines({ as: 'json' })
    const piping = pipeline(splitter, wal.atomicWritable({ idempotencyKey: 'upload-1' }))
    splitter.write(`${ARRAY}\n`)
    await once(splitter, 'data')
    splitter.end()
    await expect(piping).rejects.toThrow('Remove its entry if it was stored')
    expect(wal.lastIndex).toBe(0)
  })

  test('is stored if the schema accepts it', async () => {
    await using wal = await openMemoryWal({ encoding: json({ schema: z.array(z.object({ n: z.number() })) }) })
    await pipeline([ARRAY], wal.writable({ input: 'lines' }))
    expect(wal.lastIndex).toBe(1)
  })

  test.each([ARRAY, `${ARRAY}\n`])('is passed on by lines() to a stream of batches as %j', async file => {
    await using wal = await openMemoryWal({ encoding: json() })
    await pipeline([file], lines({ as: 'json' }), wal.writable({ input: 'batch' }))
    await pipeline([file], lines({ as: 'json' }), wal.transform({ input: 'batch' }).resume())
    await walError(pipeline([file], lines({ as: 'json' }), wal.writable()), 'WAL_INVALID_ENTRY')
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([...ROWS, ...ROWS])
  })

  test('is passed on by lines() to a log whose schema accepts it', async () => {
    await using wal = await openMemoryWal({ encoding: json({ schema: z.array(z.object({ n: z.number() })) }) })
    await pipeline([ARRAY], lines({ as: 'json' }), wal.writable())
    await pipeline([ARRAY], lines({ as: 'json' }), wal.atomicWritable({ idempotencyKey: 'a' }))
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([ROWS, ROWS])
  })

  test('is passed on by lines() and appendTo() if the source stays open or fails', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const stage = lines({ as: 'json' })
    stage.write(`${ARRAY}\n`)
    expect(await once(stage, 'data')).toEqual([ROWS])

    const append = appendTo(wal, { input: 'lines' })
    await firstValueFrom(concat(of(`${ARRAY}\n`), NEVER).pipe(append))
    const failure = throwError(() => new Error('source'))
    await expect(lastValueFrom(concat(of(`${ARRAY}\n`), failure).pipe(append))).rejects.toThrow('source')
    expect(wal.lastIndex).toBe(2)
  })
})

describe('a large chunk', () => {
  const values = Array.from({ length: 20_000 }, (_, n) => `${n} ${'🫖é'.repeat(n === 777 ? 50_000 : n % 9)}`)
  const content = values.map(value => `${value}\r\n`).join('')
  const chunks = [
    ['a string', content],
    ['a Buffer', Buffer.from(content)],
  ] as const

  test.each(['writable', 'transform'] as const)('is split by %s() only as far as the log has room', async call => {
    await using wal = await openMemoryWal({ encoding: json(), highWaterMark: 1000 })
    let invalidLines = 0
    wal.setDisk('held')
    const stream = wal[call]({ input: 'lines', onInvalid: () => invalidLines++ }).on('error', () => undefined)
    stream.write(`${'1\n'.repeat(200_000)}x\n`)
    await turns()
    stream.destroy()
    wal.setDisk('ok')
    expect(invalidLines).toBe(0)
  })

  test.each(chunks)('is split by lines() only as far as it is read, as %s', async (_, chunk) => {
    const stage = lines().end(chunk)
    await turns()
    expect(stage.readableLength).toBeLessThan(values.length / 4)
    expect(await stage.toArray()).toEqual(values)
  })

  test.each(chunks)('keeps every character and line ending of %s', async (_, chunk) => {
    await using wal = await openMemoryWal({ encoding: text(), highWaterMark: 100_000 })
    await pipeline(Readable.from([chunk]), wal.writable({ input: 'lines' }))
    await pipeline(Readable.from([chunk]), lines(), wal.writable())
    await lastValueFrom(from([chunk]).pipe(appendTo(wal, { input: 'lines' }), toArray()))
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([...values, ...values, ...values])
  })

  test('may be refilled by its source once write() has returned', async () => {
    const buffer = Buffer.from(content)
    const stage = lines()
    stage.write(buffer)
    buffer.fill('x')
    expect(await stage.end().toArray()).toEqual(values)
  })
})
