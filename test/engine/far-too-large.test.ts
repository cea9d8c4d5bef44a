import { rmSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { gunzipSync, gzipSync } from 'node:zlib'
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { shareWal } from '../../src/extensions/shared/index.js'
import { bytes, command, type Encoding, json, openWal, structured, text, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const MIB = 1 << 20
const LIMITS = { maxEntryBytes: 2 * MIB, maxBatchBytes: 4 * MIB }
const LONG = 'x'.repeat(MIB)
/** These take 1 MiB of heap, but no string could hold their JSON. */
const ROWS = Array<string>(2000).fill(LONG)
const HEADERS = Object.fromEntries(ROWS.map((value, i) => [`h${i}`, value]))
/** Only an entry that was not serialized has no exact size. */
const QUICK_REFUSAL = { code: 'WAL_ENTRY_TOO_LARGE', message: expect.stringContaining('Entry of at least') }

type Input = { data: unknown; headers?: Record<string, string> | undefined }
type Way = [name: string, append: (wal: Wal<unknown>, entry: Input) => Promise<unknown>]

const ON_EVERY_LOG: Way[] = [
  ['append()', (wal, { data, headers }) => wal.append(data, { headers })],
  ['appendBatch()', (wal, { data, headers }) => wal.appendBatch([data, data], { headers })],
  ['appendEntries()', (wal, entry) => wal.appendEntries([entry, entry])],
  ['a stream', (wal, entry) => pipeline([entry], wal.writable({ input: 'entry' }))],
  ['a producer', (wal, entry) => pipeline([entry], wal.writable({ input: 'entry', producer: { id: 'p' } }))],
  ['a stream of batches', (wal, entry) => pipeline([{ entries: [entry] }], wal.writable({ input: 'batch' }))],
]
const ON_A_WRITER: Way[] = [
  ['uniqueBy', (wal, entry) => pipeline([entry], wal.writable({ input: 'entry', uniqueBy: () => 'id' }))],
  ['a transaction', async (wal, { data, headers }) => wal.transaction().append(data, { headers })],
  ['command()', (wal, { data, headers }) => command(wal, ({ append }) => append('k', data, { headers }))],
]

async function openLog(encoding: Encoding<never, unknown>, open = openWal): Promise<Wal<unknown>> {
  const directory = tempDirectory('large')
  const wal = await open(directory, { encoding: encoding as Encoding<unknown>, ...LIMITS })
  onTestFinished(async () => {
    await wal.close()
    rmSync(directory, { recursive: true })
  })
  return wal
}

describe.each([
  ['a file log', openWal, [...ON_EVERY_LOG, ...ON_A_WRITER]],
  ...(CAN_SHARE ? [['a shared log', shareWal, ON_EVERY_LOG]] : []),
] as [string, typeof openWal, Way[]][])('%s', (_, open, ways) => {
  it.each(ways)('refuses 2 GiB of data or of headers without serializing them in %s', async (_, append) => {
    const wal = await openLog(json(), open)
    await expect(append(wal, { data: ROWS })).rejects.toMatchObject(QUICK_REFUSAL)
    await expect(append(wal, { data: 1, headers: HEADERS })).rejects.toMatchObject(QUICK_REFUSAL)
    expect(await wal.append('next')).toBe(1)
  })

  it('refuses 2 GiB of data in a stream of plain values', async () => {
    const wal = await openLog(json(), open)
    await expect(pipeline([{ ROWS }], wal.writable())).rejects.toMatchObject(QUICK_REFUSAL)
  })

  it('stops at maxBatchBytes if the headers of the entries fill the batch', async () => {
    const wal = await openLog(json(), open)
    const refused = wal.appendEntries(ROWS.slice(0, 100).map(value => ({ data: 1, headers: { value } })))
    await expect(refused).rejects.toMatchObject({
      code: 'WAL_BATCH_TOO_LARGE',
      message: expect.stringMatching(/ 4\d{6} bytes/),
    })
  })
})

it('refuses 2 GiB of data in update() and in atomicWritable()', async () => {
  const wal = await openLog(json())
  const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1, revision: 1 })
  await expect(view.update(() => [ROWS])).rejects.toMatchObject(QUICK_REFUSAL)
  const stored = pipeline([{ ROWS }], wal.atomicWritable({ idempotencyKey: 'k' }))
  await expect(stored).rejects.toMatchObject({ code: 'WAL_BATCH_TOO_LARGE', statusCode: 413 })
})

const withDefault = z.object({ rows: z.array(z.string()), unit: z.string().default('m') })

it.each([
  ['a string in text()', text(), LONG.repeat(4)],
  ['a string in bytes()', bytes(), LONG.repeat(4)],
  ['many short rows in json()', json(), Array(1e6).fill({ name: 'ann' })],
  ['the result of a toJSON()', json(), { toJSON: () => ROWS }],
  ['a value that JSON changes, with lossy', json({ lossy: true }), [Number.NaN, ROWS]],
  ['a Buffer, with lossy', json({ lossy: true }), { file: Buffer.alloc(2 * MIB) }],
  ['the output of a schema', json({ schema: withDefault }), { rows: ROWS }],
  ['a Map in structured()', structured(), new Map(ROWS.slice(0, 10).entries())],
] as [string, Encoding<never, unknown>, unknown][])('refuses %s without serializing it', async (_, encoding, data) => {
  const wal = await openLog(encoding)
  await expect(wal.append(data)).rejects.toMatchObject(QUICK_REFUSAL)
  await expect(wal.appendBatch([data])).rejects.toMatchObject(QUICK_REFUSAL)
})

const gzipped: Encoding<unknown> = {
  name: 'gzipped',
  encode: data => gzipSync(json().encode(data)),
  decode: stored => json().decode(gunzipSync(stored)),
}
const ring = { text: LONG, next: {} }
ring.next = ring

it.each([
  ['a string of exactly maxEntryBytes', json(), 'x'.repeat(LIMITS.maxEntryBytes - 2)],
  ['a field that the schema drops', json({ schema: z.object({ id: z.number() }) }), { id: 1, ROWS }],
  ['a field that toJSON() drops', json(), { ROWS, toJSON: () => 1 }],
  ['an inherited field', json(), Object.assign(Object.create({ __proto__: null, text: LONG.repeat(4) }), { id: 1 })],
  ['a typed array that fits, with lossy', json({ lossy: true }), new Uint8Array(180_000)],
  ['a Map that lossy empties', json({ lossy: true }), new Map(ROWS.entries())],
  ['an object that structured() stores once', structured(), Array(2000).fill({ text: LONG })],
  ['a cycle in structured()', structured(), ring],
  ['a value that a custom encoding compresses', gzipped, ROWS.slice(0, 5)],
] as [string, Encoding<never, unknown>, unknown][])('accepts %s', async (_, encoding, data) => {
  const wal = await openLog(encoding)
  expect(await wal.append(data)).toBe(1)
})

it('refuses a large typed array with lossy before JSON lists its keys', async () => {
  const wal = await openLog(json({ lossy: true }))
  // The size is that of the whole array, whereas a count of its elements would stop just above the limit.
  await expect(wal.append({ samples: new Float32Array(2_000_000) })).rejects.toThrow(/at least 12000\d{3} bytes/)
})

it('reports a cycle of large objects as a cycle', async () => {
  const wal = await openLog(json())
  await expect(wal.append(ring)).rejects.toMatchObject({
    code: 'WAL_INVALID_ENTRY',
    message: expect.stringContaining('circular'),
  })
})
