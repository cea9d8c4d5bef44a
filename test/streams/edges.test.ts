import { createWriteStream, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { PassThrough, type Readable, type Transform } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { createGzip } from 'node:zlib'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { bytes, json, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

let directory: string
let wal: Wal<unknown>
const file = () => join(directory, 'copy')
const openJson = async () => {
  wal = await openLog(join(directory, 'log'), { encoding: json() })
  await wal.appendBatch([{ a: 1 }, { a: 2 }])
  return wal
}

/** What the compiler would refuse already. */
const anyhow = (stream: object) => stream as Readable

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'walrus-edges-'))
})
afterEach(async () => {
  await wal.close()
  rmSync(directory, { recursive: true })
})

describe('entries piped into a stream of bytes', () => {
  const helpful = { code: 'ERR_INVALID_ARG_TYPE', message: expect.stringContaining('Serialize them') }

  test.each([
    ['a file', () => createWriteStream(file())],
    ['zlib', createGzip],
    ['a plain stream', () => new PassThrough()],
  ])('reject with a message that helps, and end no process: %s', async (_, target) => {
    await openJson()
    await expect(pipeline(anyhow(wal.readable({ live: false })), target())).rejects.toMatchObject(helpful)
    await expect(pipeline(anyhow(wal.readable()), target())).rejects.toThrow("as: 'ndjson'")
  })

  test('also where an entry is buffered already', async () => {
    await openJson()
    const readable = wal.readable({ live: false })
    await new Promise(resolve => readable.once('readable', resolve))
    await expect(pipeline(anyhow(readable), createWriteStream(file()))).rejects.toMatchObject(helpful)
  })

  test('reject behind transform() too', async () => {
    await openJson()
    const source = new PassThrough({ objectMode: true })
    source.end({ a: 3 })
    await expect(pipeline(source, wal.transform(), createWriteStream(file()))).rejects.toMatchObject(helpful)
  })

  test('an answer of HTTP takes bytes too', async () => {
    await openJson()
    const failures: unknown[] = []
    const server = createServer((_, response) => {
      pipeline(anyhow(wal.readable({ live: false })), response).catch(error => failures.push(error))
    })
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    const { port } = server.address() as AddressInfo
    await expect(fetch(`http://127.0.0.1:${port}/`).then(response => response.text())).rejects.toThrow()
    expect(failures).toMatchObject([helpful])
    server.close()
  })

  test('streams of objects take them', async () => {
    await openJson()
    const target = new PassThrough({ objectMode: true, highWaterMark: 100 })
    await pipeline(wal.readable({ live: false }), target)
    expect(target.readableLength).toBe(2)
  })
})

describe("readable({ as: 'ndjson' })", () => {
  const linesOf = () =>
    readFileSync(file(), 'utf8')
      .trimEnd()
      .split('\n')
      .map(line => JSON.parse(line))

  test('is a line of JSON for each entry', async () => {
    await openJson()
    const transaction = wal.transaction()
    transaction.append({ b: 'ü\n' })
    await transaction.commit()
    await pipeline(wal.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    const entries = await wal.getRange(1, 3)
    expect(linesOf()).toEqual(entries)
    expect(linesOf()[2]).toHaveProperty('transactionId')
  })

  test('text is a string, bytes are base64', async () => {
    const log = await openLog(join(directory, 'text'))
    await log.append('a "b"')
    await pipeline(log.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    expect(linesOf()).toMatchObject([{ index: 1, data: 'a "b"' }])
    await log.close()
    const raw = await openLog(join(directory, 'raw'), { encoding: bytes() })
    await raw.append(Buffer.from([0xff, 0]))
    await pipeline(raw.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    expect(linesOf()).toMatchObject([{ index: 1, base64: '/wA=' }])
    await raw.close()
    await openJson()
  })

  test('an empty log gives an empty file, a filter leaves lines out', async () => {
    wal = await openLog(join(directory, 'log'), { encoding: json() })
    await pipeline(wal.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    expect(readFileSync(file(), 'utf8')).toBe('')
    await wal.appendBatch([1, 2, 3])
    await pipeline(
      wal.readable({ as: 'ndjson', live: false, filter: ({ data }) => data !== 2 }),
      createWriteStream(file()),
    )
    expect(linesOf().map(line => line.data)).toEqual([1, 3])
  })

  test('data that JSON cannot say fail it, with the index', async () => {
    const odd = { name: 'odd', encode: () => Buffer.from('x'), decode: () => 1n }
    const log = await openLog(join(directory, 'odd'), { encoding: odd })
    await log.append(1n)
    const copying = pipeline(log.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    await expect(copying).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY', index: 1 })
    await log.close()
    await openJson()
  })

  test('another word is refused', async () => {
    await openJson()
    expect(() => wal.readable({ as: 'lines' as 'ndjson' })).toThrow("'entries' or 'ndjson'")
  })
})

describe('signal and highWaterMark', () => {
  const makers: [string, (options: { signal?: AbortSignal; highWaterMark?: number }) => Transform][] = [
    ['readable', options => wal.readable(options) as unknown as Transform],
    ['writable', options => wal.writable(options) as Transform],
    ['transform', options => wal.transform(options)],
  ]

  test.each(makers)('a signal destroys %s', async (_, make) => {
    await openJson()
    const [controller, aborted] = [new AbortController(), AbortSignal.abort('early')]
    const streams = [make({ signal: controller.signal }), make({ signal: aborted })]
    const failures = streams.map(stream => new Promise(resolve => stream.once('error', resolve)))
    controller.abort('late')
    expect(await Promise.all(failures)).toMatchObject([
      { name: 'AbortError', code: 'ABORT_ERR', cause: 'late' },
      { name: 'AbortError', cause: 'early' },
    ])
  })

  test.each(makers)('highWaterMark of %s', async (name, make) => {
    await openJson()
    const stream = make({ highWaterMark: 7 })
    const mark = name === 'readable' ? stream.readableHighWaterMark : stream.writableHighWaterMark
    expect(mark).toBe(7)
    stream.destroy()
    expect(() => make({ highWaterMark: 0 })).toThrow('highWaterMark')
  })
})
