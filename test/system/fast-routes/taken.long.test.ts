/* A fast route gives the same results as the general one, so only a count shows that an ordinary program takes it. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { pipeline } from 'node:stream/promises'
import { afterEach, expect, onTestFinished, test, vi } from 'vitest'
import { BinaryFormat } from '../../../src/codec/binary/binary.js'
import { wasmCodec } from '../../../src/codec/bytes/wasm.js'
import { Admission } from '../../../src/engine/writing/admission.js'
import { CommitBuilder } from '../../../src/engine/writing/commit-builder.js'
import { sendEvents } from '../../../src/extensions/http/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { BlockSource } from '../../../src/file-backend/reading/block-source.js'
import { json, lines } from '../../../src/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openLog } from '../../helpers/open-log.js'

const COUNT = 20
const SALE = { item: 'tea' }
const LINE = JSON.stringify(SALE)
const BODY = `${LINE}\n`.repeat(COUNT)

afterEach(() => vi.restoreAllMocks())

function countingSchema() {
  const validate = vi.fn((value: unknown) => ({ value }))
  return { validate, schema: { '~standard': { version: 1, vendor: 'test', validate } } as const }
}

function countParses(of = LINE): () => number {
  const parse = vi.spyOn(JSON, 'parse')
  return () => parse.mock.calls.filter(([text]) => text === of).length
}

/** Counts the strings that are decoded from a Buffer. */
function countStrings(matches: (text: string) => boolean): () => number {
  const decode = vi.spyOn(Buffer.prototype, 'toString')
  return () => decode.mock.results.filter(({ value }) => matches(value)).length
}

test('a service with uploads, two consumers and two feeds takes the fast routes', async () => {
  const { schema, validate } = countingSchema()
  await using wal = await openLog(undefined, { encoding: json({ schema }) })
  const consumers = ['totals', 'mailer']
  for (const name of consumers) void wal.consumer(name).run(() => {})
  const server = createServer(async (request, response) => {
    if (request.method === 'GET') return sendEvents(wal, request, response, { from: 'end' })
    await pipeline(request, wal.atomicWritable({ input: 'lines', idempotencyKey: 'a' }))
    response.end()
  })
  onTestFinished(() => server.close().closeAllConnections())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const feeds = await Promise.all([fetch(url), fetch(url)])

  const parses = countParses()
  const writeLine = vi.spyOn(wasmCodec!, 'writeLine')
  const addBatch = vi.spyOn(CommitBuilder.prototype, 'addBatch')
  const readFile = vi.spyOn(BlockSource.prototype, 'next')
  await fetch(url, { method: 'POST', body: BODY })
  for (const name of consumers) await wal.waitForProcessed(name, COUNT)
  await wal.close()
  for (const feed of feeds) expect((await feed.text()).split(LINE)).toHaveLength(COUNT + 1)

  expect(validate).toHaveBeenCalledTimes(COUNT)
  expect(parses()).toBe(COUNT * (1 + consumers.length))
  expect(addBatch).toHaveBeenCalledOnce()
  expect(writeLine).toHaveBeenCalledTimes(COUNT * feeds.length)
  expect(readFile).not.toHaveBeenCalled()
})

test.each([undefined, 100, LINE.length])('an import parses no line, with maxLineBytes %s', async maxLineBytes => {
  await using wal = await openLog(undefined, { encoding: json() })
  const parses = countParses()
  const admit = vi.spyOn(Admission.prototype, 'acceptEncoded')
  await pipeline([BODY], wal.writable({ input: 'lines', producer: { id: 'file' }, maxLineBytes }))
  expect([wal.lastIndex, parses()]).toEqual([COUNT, 0])
  expect(admit).toHaveBeenCalledOnce()
})

test('an import with a schema and onInvalid checks its producer once for a chunk', async () => {
  await using wal = await openLog(undefined, { encoding: json({ schema: countingSchema().schema }) })
  const admit = vi.spyOn(Admission.prototype, 'acceptEncoded')
  await pipeline([BODY], wal.writable({ input: 'lines', producer: { id: 'file' }, onInvalid() {} }))
  expect(wal.lastIndex).toBe(COUNT)
  expect(admit).toHaveBeenCalledOnce()
})

test('an import whose schema drops a field checks its producer once for a chunk', async () => {
  const schema = { '~standard': { version: 1, vendor: 'test', validate: () => ({ value: {} }) } } as const
  await using wal = await openLog(undefined, { encoding: json({ schema }) })
  const admit = vi.spyOn(Admission.prototype, 'acceptEncoded')
  await pipeline([BODY], wal.writable({ input: 'lines', producer: { id: 'file' } }))
  expect((await wal.get(COUNT)).data).toEqual({})
  expect(admit).toHaveBeenCalledOnce()
})

test('lines() decodes a chunk at once, even if only one line fits maxLineBytes', async () => {
  const strings = countStrings(text => text.includes(LINE))
  expect(await lines({ maxLineBytes: LINE.length }).end(BODY).toArray()).toHaveLength(COUNT)
  expect(strings()).toBe(1)
})

test.each([' ', '\t', '\u00a0'])('the blank line %j does not reach the parser, which would throw', async blank => {
  await using wal = await openLog(undefined, { encoding: json({ schema: countingSchema().schema }) })
  const parses = countParses(blank)
  await pipeline([`${blank}\n${LINE}\n${blank}\r\n`], wal.writable({ input: 'lines' }))
  expect([wal.lastIndex, parses()]).toEqual([1, 0])
})

test('single entries are admitted without a batch', async () => {
  await using wal = await openLog()
  const addBatch = vi.spyOn(CommitBuilder.prototype, 'addBatch')
  await wal.append('a', { key: 'k', expectedVersion: 0 })
  await pipeline(['b'], wal.writable({ producer: { id: 'p' } }))
  await pipeline([{ data: 'c', key: 'k' }], wal.writable({ input: 'entry' }))
  expect(addBatch).not.toHaveBeenCalled()
})

test('an export parses no entry, and neither it nor a replay or a consumer makes a Buffer for each', async () => {
  await using wal = await openLog(undefined, { encoding: json() })
  await wal.appendBatch(Array(COUNT).fill(SALE))
  const parses = countParses()
  const writeLine = vi.spyOn(wasmCodec!, 'writeLine')
  const refs = vi.spyOn(BinaryFormat.prototype, 'materializeRefs')
  await wal.readable({ as: 'ndjson', live: false }).toArray()
  expect([writeLine.mock.calls.length, parses()]).toEqual([COUNT, 0])

  const texts = vi.spyOn(BinaryFormat.prototype, 'materializeTexts')
  await wal.replay().toArray()
  expect(texts.mock.results.map(({ value }) => value.length)).toEqual([COUNT])

  void wal.consumer('mailer').run(() => {})
  await wal.waitForProcessed('mailer', COUNT)
  expect(refs.mock.results.map(({ value }) => value.length)).toEqual([COUNT, COUNT])
})

test.each([1, 500])('a recovery loop over getSync() reads ahead, in commits of %i entries', async batchSize => {
  const counting = new CountingFileSystem(new SimulatedFileSystem())
  const writer = await openLog(counting.fileSystem, { encoding: json() })
  while (writer.lastIndex < 1000) await writer.appendBatch(Array(batchSize).fill(SALE))
  await writer.close()

  await using wal = await openLog(counting.fileSystem, { encoding: json() })
  counting.clear()
  for (let index = 1; index <= 1000; index++) wal.getSync(index)
  expect(counting.calls(/^read/)).toBeLessThan(50)
})
