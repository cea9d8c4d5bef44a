import { once } from 'node:events'
import { createWriteStream, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { PassThrough, type Readable, type Transform } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { createGzip } from 'node:zlib'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { bytes, json, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'

let directory: string
let wal: Wal<unknown>
const file = () => join(directory, 'copy')
const openJson = async () => {
  wal = await openLog(join(directory, 'log'), { encoding: json() })
  await wal.appendBatch([{ a: 1 }, { a: 2 }])
  return wal
}

/** Bypasses the type error that TypeScript users would get. */
const untyped = (stream: object) => stream as Readable

beforeEach(() => {
  directory = tempDirectory('edges')
})
afterEach(async () => {
  await wal.close()
  rmSync(directory, { recursive: true })
})

describe('piping entries into a byte stream', () => {
  const typeError = { code: 'ERR_INVALID_ARG_TYPE', message: expect.stringContaining('Serialize them') }

  test.each([
    ['a file', () => createWriteStream(file())],
    ['zlib', createGzip],
    ['a plain stream', () => new PassThrough()],
  ])('rejects the pipeline instead of crashing the process: %s', async (_, target) => {
    await openJson()
    await expect(pipeline(untyped(wal.readable({ live: false })), target())).rejects.toMatchObject(typeError)
    await expect(pipeline(untyped(wal.readable()), target())).rejects.toThrow("as: 'ndjson'")
  })

  test('rejects if an entry is already buffered', async () => {
    await openJson()
    const readable = wal.readable({ live: false })
    await new Promise(resolve => readable.once('readable', resolve))
    await expect(pipeline(untyped(readable), createWriteStream(file()))).rejects.toMatchObject(typeError)
  })

  test('rejects for transform()', async () => {
    await openJson()
    const source = new PassThrough({ objectMode: true })
    source.end({ a: 3 })
    await expect(pipeline(source, wal.transform(), createWriteStream(file()))).rejects.toMatchObject(typeError)
  })

  test('rejects for an HTTP response', async () => {
    await openJson()
    const failures: unknown[] = []
    const server = createServer((_, response) => {
      pipeline(untyped(wal.readable({ live: false })), response).catch(error => failures.push(error))
    })
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    const { port } = server.address() as AddressInfo
    await expect(fetch(`http://127.0.0.1:${port}/`).then(response => response.text())).rejects.toThrow()
    expect(failures).toMatchObject([typeError])
    server.close()
  })

  test('does not affect object-mode destinations', async () => {
    await openJson()
    const target = new PassThrough({ objectMode: true, highWaterMark: 100 })
    await pipeline(wal.readable({ live: false }), target)
    expect(target.readableLength).toBe(2)
  })
})

describe("readable({ as: 'ndjson' })", () => {
  const readLines = () =>
    readFileSync(file(), 'utf8')
      .trimEnd()
      .split('\n')
      .map(line => JSON.parse(line))

  test('emits one JSON line per entry', async () => {
    await openJson()
    const transaction = wal.transaction()
    transaction.append({ b: 'ü\n' })
    await transaction.commit()
    await pipeline(wal.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    const entries = await wal.getRange(1, 3)
    expect(readLines()).toEqual(entries)
    expect(readLines()[2]).toHaveProperty('transactionId')
  })

  test('writes text as a string and bytes as base64', async () => {
    const log = await openLog(join(directory, 'text'))
    await log.append('a "b"')
    await pipeline(log.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    expect(readLines()).toMatchObject([{ index: 1, data: 'a "b"' }])
    await log.close()
    const raw = await openLog(join(directory, 'raw'), { encoding: bytes() })
    await raw.append(Buffer.from([0xff, 0]))
    await pipeline(raw.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    expect(readLines()).toMatchObject([{ index: 1, base64: '/wA=' }])
    await raw.close()
    await openJson()
  })

  test('emits nothing for an empty log or for filtered entries', async () => {
    wal = await openLog(join(directory, 'log'), { encoding: json() })
    await pipeline(wal.readable({ as: 'ndjson', live: false }), createWriteStream(file()))
    expect(readFileSync(file(), 'utf8')).toBe('')
    await wal.appendBatch([1, 2, 3])
    await pipeline(
      wal.readable({ as: 'ndjson', live: false, filter: ({ data }) => data !== 2 }),
      createWriteStream(file()),
    )
    expect(readLines().map(line => line.data)).toEqual([1, 3])
  })

  test('rejects an unknown format', async () => {
    await openJson()
    expect(() => wal.readable({ as: 'lines' as 'ndjson' })).toThrow(/'entries'.*'ndjson' or 'sse'/)
  })
})

describe('signal and highWaterMark', () => {
  const factories: [string, (options: { signal?: AbortSignal; highWaterMark?: number }) => Transform][] = [
    ['readable', options => wal.readable(options) as unknown as Transform],
    ['writable', options => wal.writable(options) as unknown as Transform],
    ['transform', options => wal.transform(options)],
  ]

  test.each(factories)('a signal destroys %s', async (_, make) => {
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

  describe.each(['writable', 'transform'] as const)('after an awaited function has aborted %s()', kind => {
    test.each(['drain', 'finish', 'close'])("a wait for '%s' rejects", async event => {
      await openJson()
      const stopping = new AbortController()
      const stop = async () => stopping.abort()
      const sink = wal[kind]({ signal: stopping.signal })
      await stop()

      if (event === 'drain') sink.write(1)
      else sink.end()
      await expect(once(sink, event)).rejects.toMatchObject({ name: 'AbortError' })
    })
  })

  test.each(factories)('highWaterMark is applied to %s', async (name, make) => {
    await openJson()
    const stream = make({ highWaterMark: 7 })
    const actual = name === 'readable' ? stream.readableHighWaterMark : stream.writableHighWaterMark
    expect(actual).toBe(7)
    stream.destroy()
    expect(() => make({ highWaterMark: 0 })).toThrow('highWaterMark')
  })
})
