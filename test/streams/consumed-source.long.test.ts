import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { PassThrough, type Readable, Writable } from 'node:stream'
import { text } from 'node:stream/consumers'
import { finished, pipeline } from 'node:stream/promises'
import { gzipSync } from 'node:zlib'
import express, { type RequestHandler } from 'express'
import { describe, expect, test } from 'vitest'
import { json, lines, type Wal } from '../../src/index.js'
import { serve } from '../helpers/http-server.js'
import { openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'
import { turns } from '../helpers/waiting.js'

type Pipe = (source: Readable, wal: Wal<unknown>) => Promise<void>
type Reader = (source: Readable) => Promise<unknown>

const discard = () => new Writable({ objectMode: true, write: (_chunk, _encoding, callback) => callback() })
const toWritable: Pipe = (source, wal) => pipeline(source, wal.writable({ input: 'lines', producer: { id: 'a' } }))
const targets: [string, Pipe][] = [
  ['writable()', toWritable],
  ['transform()', (source, wal) => pipeline(source, wal.transform({ input: 'lines' }), discard())],
  ['lines()', (source, wal) => pipeline(source, lines({ as: 'json' }), wal.writable())],
  ...(CAN_SHARE ? [['a shared log', toWritable] as [string, Pipe]] : []),
]

const consumers: [string, Reader][] = [
  ["a listener for 'data'", source => once(source.resume(), 'end')],
  ["a listener for 'data' that has paused it", endWhilePaused],
  ['for await', text],
  ['a finished pipe', source => pipeline(source, discard())],
  ['readline', input => once(createInterface({ input }), 'close')],
]

async function endWhilePaused(source: Readable): Promise<void> {
  await turns()
  source.on('data', () => source.pause())
  await once(source, 'end')
}

/** Each takes the first two bytes. */
const headerReaders: [string, Reader][] = [
  ['read()', source => once(source, 'readable').then(() => source.read(2))],
  [
    "a listener for 'data'",
    source => new Promise(resolve => source.once('data', chunk => resolve(putBack(source.pause(), chunk)))),
  ],
  [
    'for await',
    async source => {
      for await (const chunk of source.iterator({ destroyOnReturn: false })) return putBack(source, chunk)
    },
  ],
]

function putBack(source: Readable, chunk: Buffer): void {
  if (chunk.length > 2) source.unshift(chunk.subarray(2))
}

describe.each(targets)('a source that is piped into %s', (name, pipe) => {
  async function store(source: Readable, read: Reader): Promise<unknown[]> {
    const opening = name === 'a shared log' ? sharedFixture().share() : openLog(undefined, { encoding: json() })
    await using wal = (await opening) as Wal<unknown>
    await read(source)
    await turns()
    await pipe(source, wal)
    return (await wal.replay().toArray()).map(({ data }) => data)
  }
  const ended = (content: string) => new PassThrough().end(content)

  test.each(consumers)('is refused if %s has consumed it', async (_, read) => {
    await expect(store(ended('1\n2\n'), read)).rejects.toThrow('already read the piped stream')
  })

  test.each(consumers)('may be empty, and have ended under %s', async (_, read) => {
    expect(await store(new PassThrough().end(), read)).toEqual([])
  })

  test.each(headerReaders)('may have had a header that %s has taken', async (_, read) => {
    const open = new PassThrough()
    open.write('#\n1\n')
    expect(await store(open, source => read(source).then(() => open.end('2\n')))).toEqual([1, 2])
  })

  test('is refused in a retry, if the first attempt has read all of it', async () => {
    await using failing = await openLog(undefined, { encoding: json() })
    const attempt = async (source: Readable) => {
      const sink = failing.writable({ input: 'lines', unterminated: 'error' })
      await expect(pipeline(source, sink)).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY' })
    }
    await expect(store(ended('1'), attempt)).rejects.toThrow('already read the piped stream')
  })

  test('may have a second destination', async () => {
    await using wal = await openLog(undefined, { encoding: json() })
    const source = ended('1\n2\n')
    source.pipe(discard())
    await pipe(source, wal)
    expect(wal.lastIndex).toBe(2)
  })

  test('is refused if reading a header has ended it, and the error names the way out', async () => {
    await using wal = await openLog(undefined, { encoding: json() })
    const source = ended('#\n')
    await turns()
    source.read()
    await once(source, 'end')
    await expect(pipe(source, wal)).rejects.toThrow('To read a header, use a stage of the pipeline')
  })
})

test.each([
  ['#\n', []],
  ['#\n1\n2\n', [1, 2]],
])('a stage that reads the header of %j loses nothing', async (content, expected) => {
  await using wal = await openLog(undefined, { encoding: json() })
  async function* skipHeader(source: AsyncIterable<Buffer>) {
    yield (await text(source)).slice(2)
  }
  await pipeline(new PassThrough().end(content), skipHeader, wal.writable({ input: 'lines' }))
  expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(expected)
})

test.each(['writable()', 'transform()', 'lines()'])('a second pipe into a finished %s fails', async name => {
  await using wal = await openLog(undefined, { encoding: json() })
  const stage = name === 'transform()' ? wal.transform({ input: 'lines' }) : lines()
  const streams = name === 'writable()' ? [wal.writable({ input: 'lines' })] : [stage, discard()]
  await pipeline([new PassThrough().end('1\n'), ...streams])

  // Later versions of Node.js refuse this in pipeline(), but not in pipe().
  await expect(pipeline([new PassThrough().end('2\n'), ...streams])).rejects.toThrow('Cannot pipe')
  const source = new PassThrough().end('2\n')
  source.pipe(streams[0]!)
  await expect(finished(source)).rejects.toThrow('Cannot pipe into a finished stream')
})

describe('a request', () => {
  async function post(parser: RequestHandler, headers: Record<string, string>, body: Buffer | string) {
    await using wal = await openLog(undefined, { encoding: json() })
    const app = express().post('/', parser, async (request, response) => {
      const piped = pipeline(request, wal.writable({ input: 'lines' }))
      response.end(await piped.then(() => `stored ${wal.lastIndex}`, String))
    })
    using server = await serve(app)
    return await (await fetch(server.url, { method: 'POST', headers, body })).text()
  }

  test.each(['identity', 'gzip'])("is refused if Express's parser has read it with the encoding %s", async encoding => {
    const headers = { 'content-type': 'application/json', 'content-encoding': encoding }
    const body = encoding === 'gzip' ? gzipSync('{}\n') : '{}\n'
    expect(await post(express.json(), headers, body)).toContain('already read')
  })

  test.each<Record<string, string>>([
    { 'content-encoding': 'br' },
    { 'content-type': 'Multipart/form-data; boundary=a' },
  ])('is refused if it has %j, and a finished pipe has drained it', async headers => {
    const parser: RequestHandler = (request, _, next) => void request.pipe(discard()).on('close', next)
    expect(await post(parser, headers, '{}\n')).toContain('already read')
  })
})
