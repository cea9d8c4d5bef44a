import type { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { aggregates, bytes, type Encoding, json, type Wal } from '../../src/index.js'
import type { FixtureFactory } from '../helpers/log-fixture.js'

export function valuesSuite(createFixture: FixtureFactory): void {
  const open = <T>(encoding: object) => createFixture().openAs(encoding as Encoding<T>)

  describe('a reader that changes its Buffer', () => {
    type Log = Wal<Buffer>
    const readers: [string, (wal: Log) => Promise<Buffer>][] = [
      ['tail()', async wal => (await wal.tail().next()).value!.data],
      ['tail().chunks()', async wal => (await wal.tail().chunks().next()).value![0]!.data],
      ['a tail of a key', async wal => (await wal.tail({ key: 'k' }).next()).value!.data],
      ['a tail of a key prefix', async wal => (await wal.tail({ keyPrefix: 'k' }).next()).value!.data],
      ['a consumer', wal => new Promise(resolve => void wal.consumer('c').run(([entry]) => resolve(entry!.data)))],
      ['replay()', wal => wal.waitForCommit(1).then(async () => (await wal.replay().toArray())[0]!.data)],
      ['get()', wal => wal.waitForCommit(1).then(async () => (await wal.get(1)).data)],
    ]

    test('affects no other reader', async () => {
      const wal = await open<Buffer>(bytes())
      const reading = readers.map(([, read]) => read(wal))
      await wal.append(Buffer.from([0]), { key: 'k' })
      const payloads = await Promise.all(reading)
      for (const [i, payload] of payloads.entries()) payload[0] = i + 1

      expect(payloads.map((payload, i) => [readers[i]![0], payload[0]])).toEqual(
        readers.map(([name], i) => [name, i + 1]),
      )
      expect((await wal.replay().toArray())[0]!.data[0]).toBe(0)
    })
  })

  test('every reader gets the default that an older entry lacks', async () => {
    const fixture = createFixture()
    const first = z.object({ id: z.string(), revision: z.int() })
    const before = await fixture.openAs(json({ schema: first }))
    const rows = [1, 2].map(revision => ({ id: 'k', revision }))
    await pipeline(rows, before.writable({ uniqueBy: row => row.id, newestBy: row => row.revision }))
    await before.close()

    const wal = await fixture.openAs(json({ schema: first.extend({ fee: z.int().default(5) }) }))
    const correction = await wal.get(2)
    const entries = [
      correction,
      correction.replaces!,
      (await wal.tail({ from: 1 }).next()).value!,
      (await wal.replay({ key: 'k', reverse: true }).toArray())[0]!,
      await new Promise<typeof correction>(resolve => void wal.consumer('c').run(([entry]) => resolve(entry!))),
    ]
    const { state } = await aggregates(wal, { initial: () => 0, evolve: (sum, { fee }) => sum + fee }).load('k')
    expect([...entries.map(({ data }) => data.fee), state]).toEqual([5, 5, 5, 5, 5, 5])
  })

  describe('await using', () => {
    const CHUNKS = 3000

    test.each(['writable', 'transform', 'atomicWritable'] as const)('waits for an ended %s()', async method => {
      const wal = await open<number>(json())
      {
        const stream: unknown = method === 'atomicWritable' ? wal[method]({ idempotencyKey: 'a' }) : wal[method]()
        await using sink = stream as Writable & AsyncDisposable
        sink.cork()
        for (let i = 0; i < CHUNKS; i++) sink.write(i)
        sink.end()
      }
      expect(wal.committedIndex).toBe(CHUNKS)
    })

    test('rejects if an ended stream fails', async () => {
      const sink = (await open<unknown>(json())).writable() as unknown as Writable & AsyncDisposable
      sink.cork()
      sink.write(1)
      sink.end(new Map())
      await expect(sink[Symbol.asyncDispose]()).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY' })
    })
  })

  test("stores a schema's output, and compares a rerun and a retry by their input", async () => {
    let clock = 0
    const schema = z.object({ n: z.coerce.number(), at: z.number().default(() => ++clock) })
    const wal = await open<{ n: unknown }>(json({ schema }))
    for (let run = 0; run < 2; run++) {
      await pipeline(['{"n":"1"}\n{"n":"2"}\n'], wal.writable({ input: 'lines', producer: { id: 'file' } }))
      await pipeline([{ n: '3' }], wal.atomicWritable({ idempotencyKey: 'a' }))
    }
    const records = (await wal.replay().toArray()).map(({ data }) => data)
    expect(records).toEqual([1, 2, 3].map(n => ({ n, at: expect.any(Number) })))
  })

  describe("a feed's id", () => {
    /** Returns the data and the ids that a feed has for the committed entries. */
    async function read(wal: Wal<string>, options: object) {
      const text = (await wal.readable({ ...options, as: 'sse', live: false }).toArray()).join('')
      const all = (pattern: RegExp) => Array.from(text.matchAll(pattern), match => match[1]!)
      return { data: all(/"data":"(\w+)"/g), ids: all(/^id: (.+)$/gm) }
    }
    const refusal = { code: 'WAL_TRUNCATED', lost: 'before' }

    test("resumes a feed from 'end', but does not reach before its start", async () => {
      const wal = await open<string>(json())
      await wal.appendBatch(['old', 'secret'], { key: 'k' })
      const [id] = (await read(wal, { from: 'end' })).ids as [string]
      await wal.appendBatch(['a', 'b'], { key: 'k' })

      const resumed = await read(wal, { from: 'end', lastEventId: id })
      expect(resumed.data).toEqual(['a', 'b'])
      expect((await read(wal, { from: 'end', lastEventId: resumed.ids[1] })).data).toEqual(['b'])
      expect(await wal.replay({ from: { position: id } }).toArray()).toHaveLength(2)

      const lowered = id.replace(/^2/, '1')
      for (const lastEventId of [lowered, lowered.replace('.2.', '.1.'), lowered.split('.')[0]])
        await expect(read(wal, { from: 'end', lastEventId })).rejects.toMatchObject(refusal)
      await expect(read(wal, { from: 'end', key: 'k', lastEventId: id })).rejects.toMatchObject(refusal)
    })

    test("resumes with from: 'end' a feed that began at an index", async () => {
      const wal = await open<string>(json())
      await wal.appendBatch(['secret', 'a', 'b'])
      const { ids } = await read(wal, { from: 2 })
      expect((await read(wal, { from: 'end', lastEventId: ids[0] })).data).toEqual(['b'])
    })

    test('does not reach before a time', async () => {
      const wal = await open<string>(json())
      const now = Date.now()
      await wal.appendEntries(['old', 'secret', 'a', 'b'].map((data, i) => ({ data, timestamp: now + i })))
      const from = { timestamp: now + 2 }
      const { ids } = await read(wal, {})
      expect((await read(wal, { from, lastEventId: ids[1] })).data).toEqual(['a', 'b'])
      expect((await read(wal, { from, lastEventId: ids[3] })).data).toEqual([])
      await expect(read(wal, { from, lastEventId: ids[0] })).rejects.toMatchObject(refusal)
    })
  })
}
