import { randomBytes, randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { connect, createServer, type Http2ServerRequest } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { PassThrough, Readable, type Writable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { describeError } from '../../src/common/errors.js'
import { internalsOf } from '../../src/common/internals.js'
import { repairWal } from '../../src/extensions/admin/index.js'
import { MemoryStorage, openMemoryWal } from '../../src/extensions/testing/index.js'
import { bytes, type Encoding, json, openWal, structured, text } from '../../src/index.js'
import { LineSplitter } from '../../src/streams/input/line-splitter.js'
import { withOverrides } from '../../src/util/overrides.js'
import { send } from '../helpers/atomic-writes.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { countRetained } from '../helpers/garbage.js'
import { serve } from '../helpers/http-server.js'
import { collectData, range } from '../helpers/log-fixture.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { rejection, turns, walError } from '../helpers/waiting.js'

const MIB = 1 << 20
const LINES = { input: 'lines' } as const
const WRONG_TYPE = 'ERR_INVALID_ARG_TYPE'

async function open(encoding: Encoding<never, unknown> = json(), options = {}) {
  const wal = await openMemoryWal({ encoding: encoding as Encoding<unknown>, logger: fakeLogger().logger, ...options })
  onTestFinished(() => {
    wal.setDisk('ok')
    return wal.close()
  })
  return wal
}

/** Like encryption, it gives equal values different bytes. */
function withNonce<T>(inner: Encoding<T, unknown>): Encoding<T, unknown> {
  return {
    name: 'nonce',
    encode: data => Buffer.concat([randomBytes(8), inner.encode(data)]),
    decode: stored => inner.decode(stored.subarray(8)),
  }
}

describe('the options of atomicWritable()', () => {
  it.each([
    [{ key: 'a' }, "no option 'key'"],
    [{ onInvalid() {} }, "no option 'onInvalid'"],
    [{ input: 'batch' }, "'data' or 'lines'"],
    [{ as: 'json' }, "needs input: 'lines'"],
    [{ maxBytes: 32 * MIB + 1 }, 'maxBytes'],
    [{ scope: undefined }, 'Pass the id of the sender'],
    [{ scope: '' }, 'scope'],
    [{ scope: '茶'.repeat(15) }, 'once it is escaped'],
  ])('throws for %o', async (options, message) => {
    const wal = await open()
    expect(() => wal.atomicWritable({ idempotencyKey: 'k', ...(options as object) })).toThrow(message)
  })

  it('blames the handler for a missing option, and the sender for a bad key', async () => {
    const wal = await open()
    for (const options of [undefined, LINES]) expect(() => wal.atomicWritable(options as never)).toThrow('requires')

    const scope = 's'.repeat(128)
    for (const key of [undefined, null, '', ['a', 'b'], '\ud800', 'k'.repeat(120)])
      expect(await send(wal, key, [1], { scope })).toBe(400)
    expect(await send(wal, 'k'.repeat(119), [1], { scope })).toBe('stored 1-1')
  })

  it.each(['writable', 'transform'] as const)('%s() refuses an idempotencyKey', async call => {
    const wal = await open()
    expect(() => wal[call]({ idempotencyKey: undefined } as never)).toThrow("no option 'idempotencyKey'")
  })

  it('keeps the keys of the application and of each scope apart', async () => {
    const wal = await open()
    await wal.append(1, { key: 'a:b:c' })
    await send(wal, 'a:b:c', [1])
    await send(wal, 'b:c', [1], { scope: 'a' })
    await send(wal, 'c', [1], { scope: 'a:b' })
    await send(wal, 'c', [1], { scope: 'a%3Ab' })
    const keys = (await wal.replay().toArray()).map(entry => entry.key)
    expect(keys).toEqual(['a:b:c', 'upload::a:b:c', 'upload:a:b:c', 'upload:a%3Ab:c', 'upload:a%253Ab:c'])
  })
})

describe('the input of atomicWritable()', () => {
  it('has the same records however its lines are cut, ended or encoded', async () => {
    const wal = await open()
    const records = ['😀'.repeat(40_000), 'é', 2]
    const body = records.map(record => JSON.stringify(record)).join('\n')
    expect(await send(wal, 'k', body)).toBe('stored 1-3')
    expect(await collectData(wal.replay())).toEqual(records)

    const encoded = new TextEncoder().encode(`\ufeff${body.replaceAll('\n', '\r\n \n')}\n`)
    expect(await send(wal, 'k', [encoded.subarray(0, 6), encoded.subarray(6)], LINES)).toBe('duplicate 1-3')

    const stream = wal.atomicWritable({ idempotencyKey: 'k', ...LINES })
    await finished(stream.end(`\n${Buffer.from(body).toString('base64')}`, 'base64'))
    expect(stream.duplicate).toBe(true)
  })

  it('is copied when it is written', async () => {
    const wal = await open(bytes())
    function* reusing(buffer = Buffer.alloc(1)) {
      for (const letter of 'ab') yield buffer.fill(letter)
      yield ''
    }
    await send(wal, 'k', reusing())
    expect((await collectData(wal.replay())).map(String)).toEqual(['a', 'b', ''])
  })

  it('gets 400 with the number of its first invalid record, and leaves the key unused', async () => {
    const wal = await open(json({ schema: z.number() }))
    const refuse = (source: unknown[], options = {}) =>
      walError(pipeline(source, wal.atomicWritable({ idempotencyKey: 'k', ...options })), 'WAL_INVALID_ENTRY')
    expect(await refuse([1, 'a', NaN])).toMatchObject({ statusCode: 400, chunk: 2, cause: [{ expected: 'number' }] })
    expect(await refuse(['1\n\n{'], LINES)).toMatchObject({ statusCode: 400, line: 3 })
    for (const source of [[], [1, null], [undefined], '\n', '1\n"a"\n2\n'])
      expect(await send(wal, 'k', source)).toBe(400)
    expect(await send(wal, 'k', [1])).toBe('stored 1-1')
  })

  it('gets 413 exactly above maxBytes, and above 10,000 records for each MiB', async () => {
    const wal = await open()
    for (const source of ['"é"\n', [12, 345]]) {
      expect(await send(wal, String(source), source, { maxBytes: 4 })).toBe(413)
      expect(await send(wal, String(source), source, { maxBytes: 5 })).toMatch(/^stored/)
    }
    expect(await send(wal, 'k', ['x'.repeat(MIB)])).toBe(413)
    expect(await send(wal, 'k', '1\n'.repeat(10_001))).toBe(413)
    expect(await send(wal, 'k', '1\n'.repeat(10_000))).toMatch(/^stored/)
    expect(await send(wal, 'more', '1\n'.repeat(10_001), { maxBytes: MIB + 1 })).toMatch(/^stored/)
  })

  it('gets 413 for a line that only the log finds too long', async () => {
    const wal = await open(bytes())
    expect(await send(wal, 'k', [Buffer.alloc(17 * MIB)], { ...LINES, maxBytes: 32 * MIB })).toBe(413)
  })

  it('is read to its end after a refusal, up to 64 MiB', async () => {
    const wal = await open()
    const chunk = Buffer.alloc(MIB, '{\n')
    const ended: number[] = []
    function* body(mebibytes: number) {
      for (let i = 0; i < mebibytes; i++) yield chunk
      ended.push(mebibytes)
    }
    for (const key of ['k', undefined])
      for (const mebibytes of [64, 100]) expect(await send(wal, key, body(mebibytes), LINES)).toBe(400)
    expect(ended).toEqual([64, 64])
  })

  async function* passOn(source: AsyncIterable<unknown>) {
    yield* source
  }
  const connections: Record<string, (request: Readable, sink: Writable) => Promise<void>> = {
    'pipe()': (request, sink) => finished(request.pipe(sink)),
    'pipeline()': (request, sink) => pipeline(request, sink),
    'pipeline() with a stream as a stage': (request, sink) => pipeline(request, new PassThrough(), sink),
    'pipeline() with a generator as a stage': (request, sink) => pipeline(request, passOn, sink),
  }

  async function startHttp2Request() {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const client = connect(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
    onTestFinished(() => {
      client.destroy()
      server.close()
    })

    const body = client.request({ ':method': 'POST' })
    body.write('1\n2\n')
    const [request, response] = await once(server, 'request')
    return { body, request, response }
  }

  it.each(['request', 'stream'])('is stored from an HTTP/2 %s, unless an early answer cuts it off', async kind => {
    const wal = await open()
    const store = (request: Http2ServerRequest) => send(wal, 'k', kind === 'stream' ? request.stream : request, LINES)
    const first = await startHttp2Request()
    const answer = store(first.request)
    await once(first.request, 'data')
    first.response.writeHead(503).end()
    await once(first.body.resume(), 'end')
    first.body.destroy()
    expect(await answer).toMatch(/^ERR_/)

    const retry = await startHttp2Request()
    retry.body.end('3\n')
    expect(await store(retry.request)).toBe('stored 1-3')
  })

  it.each(Object.entries(connections))('is not stored if an HTTP/2 request is cut off: %s', async (_, store) => {
    const wal = await open()
    const { body, request } = await startHttp2Request()
    const failed = rejection(store(request, wal.atomicWritable({ idempotencyKey: 'k', ...LINES })))
    await once(request, 'data')
    body.destroy()
    expect(await failed).not.toHaveProperty('statusCode')
    await turns(5)
    expect(await send(wal, 'k', '1\n2\n3\n')).toBe('stored 1-3')
  })
})

it('stores a request without a Content-Length, and ignores its Content-Encoding', async () => {
  const wal = await open()
  using server = await serve(async (request, response) => response.end(String(await send(wal, 'k', request, LINES))))
  const streamed = { headers: { 'content-encoding': 'UTF-8' }, body: new Blob(['1\n2\n']).stream() }
  const response = await fetch(server.url, { ...streamed, method: 'POST', duplex: 'half' })
  expect(await response.text()).toBe('stored 1-2')
})

describe('atomicWritable() behind a multipart parser', () => {
  it('refuses a file that the parser has cut, like any input that is too large', async () => {
    const wal = await open()
    const file = (truncated: boolean) => Object.assign(new PassThrough().end('1\n'), { truncated })
    expect(await send(wal, 'k', file(true), LINES)).toBe(413)
    expect(await send(wal, 'k', file(false), LINES)).toBe('stored 1-1')
    expect(await send(wal, 'k', file(true), LINES)).toBe(422)
  })

  it('does not take a stream of records for such a file', async () => {
    const records = Object.assign(new PassThrough({ objectMode: true }).end(1), { truncated: true })
    expect(await send(await open(), 'k', records)).toBe('stored 1-1')
  })
})

describe('a mistake of the handler of atomicWritable() has no status', () => {
  it('for a source that other code has read, in part or to its end', async () => {
    const wal = await open()
    const [peeked, drained] = [new PassThrough().end('1\n2\n'), new PassThrough().end('1\n')]
    peeked.read(2)
    await drained.toArray()
    for (const source of [peeked, drained]) expect(await send(wal, 'k', source, LINES)).toBe(WRONG_TYPE)
    expect(wal.lastIndex).toBe(0)
  })

  it('for objects as lines, and for a byte stream as records', async () => {
    const wal = await open(bytes())
    expect(await send(wal, 'k', ['1\n', {}], LINES)).toBe(WRONG_TYPE)
    expect(await send(wal, 'k', new PassThrough().end('1\n'))).toBe(WRONG_TYPE)
  })

  it('for an unparsed body as a record', async () => {
    const schema = z.number()
    for (const encoding of [json({ schema }), json({ lossy: true }), withNonce(json({ schema }))]) {
      const wal = await open(encoding)
      for (const source of [new Response('1\n').body!, [new ArrayBuffer(1)], [Readable.from(['1\n'])]])
        expect(await send(wal, 'k', source)).toBe(WRONG_TYPE)
    }
  })

  it('for a wrapped schema that gets strings because `as` is missing', async () => {
    const wal = await open(withNonce(json({ schema: z.number() })))
    expect(await send(wal, 'k', '1')).toBe(WRONG_TYPE)
    expect(await send(wal, 'k', '1', { as: 'text' })).toBe(400)
    expect(await send(wal, 'k', '1', { as: 'json' })).toBe('stored 1-1')
  })

  it('for an encoder or a schema that is broken', async () => {
    const fail = () => {
      throw Object.assign(new Error('cannot read /secret'), { statusCode: 403 })
    }
    const encodings = [
      { ...text(), encode: fail },
      { ...text(), encode: String as never },
      json({ schema: { '~standard': { version: 1, vendor: 'test', validate: fail } } as never }),
    ]
    for (const encoding of encodings) expect(await send(await open(encoding), 'k', ['a'])).toBe('WAL_INVALID_ENTRY')
  })
})

describe('the comparison of atomicWritable()', () => {
  const encodings = {
    'json()': json(),
    'structured()': structured(),
    'an upcast that drops properties': json({ upcast: () => ({}) }),
    'an upcast that adds an id': json({ upcast: () => randomUUID() }),
  }

  it.each(Object.entries(encodings))('sees only the stored values with %s, also if it is wrapped', async (_, inner) => {
    for (const encoding of [inner, withNonce<never>(inner)]) {
      const wal = await open(encoding)
      const post = (body: string) => send(wal, 'k', body, { as: 'json' })
      expect(await post('{"a":1,"b":[2]}')).toBe('stored 1-1')
      expect(await post('{"b":[2], "a":1.0}')).toBe('duplicate 1-1')
      expect(await post('{"a":1,"b":[3]}')).toBe(422)
    }
  })

  it.each([bytes(), text(), json()])('ignores a custom decoder beside the encoder of $name()', async builtIn => {
    const wal = await open({ ...builtIn, decode: stored => JSON.parse(String(stored)).id })
    const post = (amount: number) => send(wal, 'k', `{"id":1,"amount":${amount}}`)
    expect([await post(1), await post(1), await post(2)]).toEqual(['stored 1-1', 'duplicate 1-1', 422])
  })

  it('ignores a custom decoder beside the encoder of structured()', async () => {
    const wal = await open({ ...structured(), decode: () => 'the same' })
    const post = (line: string) => send(wal, 'k', line, { as: 'json' })
    expect(await post('{"id":1,"amount":1}')).toBe('stored 1-1')
    expect(await post('{"amount":1,"id":1}')).toBe('duplicate 1-1')
    expect(await post('{"id":1,"amount":2}')).toBe(422)
  })

  const custom = { name: 'custom', encode: (data: string) => Buffer.from(data) }

  class Opaque {
    readonly #stored: Buffer
    constructor(stored: Buffer) {
      this.#stored = stored
    }
    get size() {
      return this.#stored.length
    }
  }

  it.each([
    ['rounds numbers', json({ lossy: true })],
    ['has private fields', { ...custom, decode: (stored: Buffer) => ({ amount: new Opaque(stored) }) }],
    ['has a function', { ...custom, decode: () => ({ read: String }) }],
  ])('needs equal bytes if the decoded value %s', async (_, encoding) => {
    const wal = await open(encoding)
    const post = (digit: number) => send(wal, 'k', `1700000000000000000${digit}`)
    expect([await post(1), await post(1), await post(2)]).toEqual(['stored 1-1', 'duplicate 1-1', 422])
  })

  it('never answers 400 or 413 for a stored input after a deploy', async () => {
    const storage = new MemoryStorage()
    const before = await open(json(), { storage })
    await send(before, 'k', [1, 20, 3])
    await before.close()

    const wal = await open(json({ schema: z.number().max(9), validateOnRead: true }), { storage })
    for (const source of [[1, 20, 3], '1\n20.0\n3']) expect(await send(wal, 'k', source)).toBe('duplicate 1-3')
    expect(await send(wal, 'k', [1, 20, 3], { maxBytes: 2 })).toBe(422)
    expect(await send(wal, 'k', '1\n20\n3\n{')).toBe(422)
    expect(await send(wal, 'new', [1, 20, 3])).toBe(400)
  })

  it('answers 422 after a salvage has lost one of the records', async () => {
    const root = tempDirectory('atomic')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const [directory, output] = [join(root, 'log'), join(root, 'repaired')]
    const records = ['first', 'damaged', 'last']
    const before = await openWal(directory, { encoding: json() })
    await send(before, 'k', records)
    await before.append('later')
    await before.close()

    const segment = join(directory, readdirSync(directory).findLast(name => name.endsWith('.wal'))!)
    writeFileSync(segment, readFileSync(segment, 'latin1').replace('damaged', 'DAMAGED'), 'latin1')
    await repairWal(directory, { strategy: 'salvage', output, dryRun: false })
    await using wal = await openWal(output, { encoding: json(), logger: fakeLogger().logger })
    expect(await send(wal, 'k', records)).toBe(422)
  })
})

describe('an atomicWritable() that waits', () => {
  it('has no deadline, and ignores the log until its input ends', async () => {
    const wal = await open()
    vi.useFakeTimers({ toFake: ['setTimeout', 'setInterval', 'Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const stream = wal.atomicWritable({ idempotencyKey: 'k' })
    stream.write(1)
    vi.advanceTimersByTime(3_600_000)
    vi.useRealTimers()

    await wal.append(1)
    await wal.truncateAfter(0)
    await wal.close()
    expect(stream.destroyed).toBe(false)
    await walError(finished(stream.end()), 'WAL_CLOSED')
  })

  it('ends at its signal, and stores nothing', async () => {
    const wal = await open()
    expect(await send(wal, 'k', [1], { signal: AbortSignal.abort() })).toBe('ABORT_ERR')
    const stalled = new PassThrough()
    stalled.write('1\n')
    expect(await send(wal, 'k', stalled, { ...LINES, signal: AbortSignal.timeout(1) })).toBe('ABORT_ERR')
    expect(wal.lastIndex).toBe(0)
  })

  it('counts against the limit of 64 MiB only between the end of its input and its answer', async () => {
    const wal = await open(bytes())
    const record = Buffer.alloc(MIB)
    // With their overhead, 63 of them exceed the limit.
    const streams = range(1, 63).map(() => wal.atomicWritable({ idempotencyKey: 'large' }))
    for (const stream of streams) stream.write(record)
    expect(await send(wal, 'a', ['small'])).toBe('stored 1-1')

    wal.setDisk('held')
    const waiting = Promise.all(streams.map(stream => finished(stream.end())))
    await turns(1)
    expect(await send(wal, 'b', ['small'])).toBe('WAL_OVERLOADED')
    wal.setDisk('ok')
    await waiting
    expect(await send(wal, 'b', ['small'])).toBe('stored 3-3')
  })

  it('leaves that limit after a refusal too', async () => {
    const wal = await open(bytes())
    await send(wal, 'used', ['small'])
    for (let attempt = 0; attempt < 65; attempt++) expect(await send(wal, 'used', [Buffer.alloc(MIB)])).toBe(422)
  })

  it.each([
    ['too large', ['x'.repeat(MIB)]],
    ['large after a null', [null, 'x'.repeat(MIB - 2000)]],
    ['full of nulls', Array(1100).fill(null)],
  ])('fails with a retryable error if it is invalid and 17 inputs wait that are %s', async (_, input) => {
    const wal = await open()
    wal.setDisk('held')
    const first = send(wal, 'a', [1])
    await turns(2)
    const waiting = Promise.all(range(1, 17).map(() => send(wal, 'a', input)))
    await turns(2)
    const later = Promise.all([send(wal, 'a', [null]), send(wal, 'a', [1]), send(wal, 'b', [2])])
    await turns(2)
    wal.setDisk('ok')

    expect(await first).toBe('stored 1-1')
    expect(await waiting).toEqual(Array(17).fill(422))
    expect(await later).toEqual(['WAL_OVERLOADED', 'duplicate 1-1', 'stored 2-2'])
    expect(await send(wal, 'a', [null])).toBe(422)
  })

  it.each([
    ['lines', '{\n'],
    ['small objects', [{}]],
    ['a null before the stored record', [null, 1]],
    ['empty inputs', []],
  ])('gets its status while many refusals of %s wait', async (_, input) => {
    const wal = await open(json({ schema: z.number() }))
    wal.setDisk('held')
    const answers = [send(wal, 'a', [1])]
    for (let attempt = 0; attempt < 20; attempt++) {
      await turns(2)
      answers.push(send(wal, 'a', input))
    }
    wal.setDisk('ok')
    expect(await Promise.all(answers)).toEqual(['stored 1-1', ...Array(20).fill(422)])
  })

  it('gets its status in a burst of refusals on a healthy log', async () => {
    const wal = await open()
    expect(await Promise.all(range(1, 50).map(() => send(wal, 'a', [null])))).toEqual(Array(50).fill(400))
    await turns(2)
    expect(await send(wal, 'a', [null])).toBe(400)
  })

  it('fails if a truncation removes its entries before their fsync', async () => {
    const wal = await open(json(), { sync: { intervalMs: 60_000 } })
    const stream = wal.atomicWritable({ idempotencyKey: 'k' }).end(1)
    await Promise.all([wal.truncateAfter(0), walError(finished(stream), 'WAL_TRUNCATED')])
  })

  it('fails on a full log, but not because a later entry fills it', async () => {
    const wal = await open()
    const paused = once(wal, 'pause')
    // The append shares the stream's commit, and resolves before the stream continues.
    void wal.append('earlier').then(() => {
      wal.setDisk('full')
      wal.submit('later')
    })
    const stream = wal.atomicWritable({ idempotencyKey: 'a' }).end(1)
    await paused
    await turns(5)
    expect(stream.writableFinished).toBe(true)
    expect(await send(wal, 'b', [1])).toBe('WAL_NO_SPACE')
  })
})

describe('the cost of a retry', () => {
  it('does not include parsing a far longer record', async () => {
    const wal = await open()
    const store = (item: string) => pipeline([{ item }], wal.atomicWritable({ idempotencyKey: 'a' }))
    await store('x'.repeat(20_000))
    const parse = vi.spyOn(JSON, 'parse')
    onTestFinished(() => parse.mockRestore())

    await expect(store('x')).rejects.toMatchObject({ statusCode: 422 })
    expect(parse.mock.calls.filter(([text]) => text.length > 20_000)).toHaveLength(0)
  })

  it('is no reason to refuse a record that a custom encoding has padded', async () => {
    const sizes = [20_000, 20]
    const wal = await open({ ...json(), encode: data => Buffer.from(JSON.stringify(data).padEnd(sizes.shift()!)) })
    await pipeline([{ item: 'tea' }], wal.atomicWritable({ idempotencyKey: 'a' }))
    const retry = wal.atomicWritable({ idempotencyKey: 'a' })
    await pipeline([{ item: 'tea' }], retry)
    expect(retry.duplicate).toBe(true)
  })

  it('is no reason to refuse a record whose stored form escapes every character', async () => {
    const wal = await open()
    await send(wal, 'a', `"${'\\u003c'.repeat(20_000)}"`)
    expect(await send(wal, 'a', `"${'<'.repeat(20_000)}"`)).toBe('duplicate 1-1')
  })

  it('causes no refusal if the log closes while retries wait for their turn', async () => {
    const wal = await open()
    await send(wal, 'a', [1])
    const retries = Array.from({ length: 100 }, () => send(wal, 'a', [1]))
    await retries[0]
    await wal.close()
    for (const answer of await Promise.all(retries)) expect(answer).toBeOneOf(['duplicate 1-1', 'WAL_CLOSED'])
  })

  it('lets the event loop run, also if a tail keeps the records in memory', async () => {
    const wal = await open()
    await using tail = wal.tail()
    await Promise.all([tail.next(), send(wal, 'a', [1])])
    const opened = vi.spyOn(internalsOf(wal)!.log, 'cursor')

    const retries = Promise.all(Array.from({ length: 40 }, () => send(wal, 'a', [1])))
    for (let before = 0; before < 40; before = opened.mock.calls.length) {
      await turns(1)
      expect(opened.mock.calls.length - before).toBeLessThanOrEqual(16)
    }
    expect(new Set(await retries)).toEqual(new Set(['duplicate 1-1']))
  })

  it('is paid by at most 16 at once', async () => {
    const wal = await open()
    await send(wal, 'a', [1])
    const { log } = internalsOf(wal)!
    const cursor = log.cursor.bind(log)
    const reading = { now: 0, most: 0 }
    vi.spyOn(log, 'cursor').mockImplementation(options => {
      const opened = cursor(options)
      reading.most = Math.max(reading.most, ++reading.now)
      return withOverrides(opened, {
        next: () => turns(2).then(() => opened.next()),
        close() {
          reading.now--
          opened.close()
        },
      })
    })

    const answers = await Promise.all(Array.from({ length: 40 }, () => send(wal, 'a', [1])))
    expect(new Set(answers)).toEqual(new Set(['duplicate 1-1']))
    expect(reading).toEqual({ now: 0, most: 16 })
  })
})

describe('the error of a schema with many issues', () => {
  const strings = z.array(z.string())
  const numbers = Array(30).fill(0)

  async function refusal(schema: z.ZodType) {
    const wal = await open(json({ schema }))
    return rejection(pipeline([numbers], wal.atomicWritable({ idempotencyKey: 'a' })))
  }

  it('describes only the first, although an append has all as its cause', async () => {
    const wal = await open(json({ schema: strings }))
    const error = await rejection(wal.append(numbers))
    expect(error).toHaveProperty('cause.length', 30)
    expect(describeError(error)).toMatch(/; and 20 more\. See \S+$/)
  })

  it('keeps only the first in a refusal, which a stalled request holds in memory', async () => {
    const cause = range(0, 9).map(index => ({ code: 'invalid_type', path: [index] }))
    expect(await refusal(strings)).toMatchObject({ statusCode: 400, cause })
  })

  it('keeps no nested issues in a refusal', async () => {
    const cause = [{ code: 'invalid_union', message: 'Invalid input', path: [] }]
    expect(await refusal(z.union([strings, z.string()]))).toHaveProperty('cause', cause)
  })
})

describe('a finished stream, which stays in memory while its response is queued,', () => {
  it.each([
    ['stored', ['1\n', '2\n']],
    ['too large', ['12345', '67890']],
    ['not JSON', ['1\n', 'x\n']],
  ])('holds no buffers of an input that was %s', async (_, chunks) => {
    const wal = await open()
    const upload = wal.atomicWritable({ input: 'lines', idempotencyKey: 'a', maxBytes: 8 })
    using write = vi.spyOn(LineSplitter.prototype, 'write')
    await Promise.allSettled([pipeline(chunks, upload)])
    const splitter = new WeakRef(write.mock.contexts[0] as LineSplitter)
    write.mockClear()

    expect(await countRetained([splitter])).toBe(0)
    expect(upload.errored?.cause).toBeUndefined()
  })

  it.each<[string, z.ZodType]>([
    ['message', z.strictObject({})],
    ['path', z.record(z.string(), z.string())],
  ])('holds no long name in the %s of an issue', async (_, schema) => {
    const wal = await open(json({ schema }))
    const name = 'x'.repeat(1000)
    const error = await rejection(pipeline([{ [name]: 1 }], wal.atomicWritable({ idempotencyKey: 'a' })))
    const { cause } = error as Error
    expect(JSON.stringify(cause)).toContain('x...x')
    expect(JSON.stringify(cause)).not.toContain(name)
  })
})
