import { MessageChannel, markAsUntransferable } from 'node:worker_threads'
import { afterEach, describe, expect, it } from 'vitest'
import type { Entry } from '../../../src/common/types/entries.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'

let wal: BytesWal
afterEach(() => wal.close())

async function open(format: 'binary' | 'ndjson', count: number): Promise<BytesWal> {
  wal = await openBytes(undefined, { format })
  await wal.appendBatch(Array.from({ length: count }, (_, i) => `entry ${i + 1}`))
  return wal
}

async function all(source: AsyncIterable<Entry<Buffer>>, last: number): Promise<Entry<Buffer>[]> {
  const entries: Entry<Buffer>[] = []
  for await (const entry of source) if (entries.push(entry) === last) break
  return entries
}

describe.each(['binary', 'ndjson'] as const)('a copied payload, %s', format => {
  it.each([
    ['get', async () => [await wal.get(3)]],
    ['getSync', async () => [wal.getSync(3)]],
    ['a short getRange', () => wal.getRange(2, 5)],
    ['a long getRange', () => wal.getRange(1, 200)],
    ['getMany', () => wal.getMany([9, 2, 9])],
    ['copy: true', () => all(wal.replay({ copy: true }), 200)],
    ['a tail with copy: true', () => all(wal.tail({ copy: true }), 200)],
  ] as [string, () => Promise<Entry<Buffer>[]>][])(
    'has a transferable buffer of exactly its size: %s',
    async (_, read) => {
      await open(format, 200)
      const { port1, port2 } = new MessageChannel()
      for (const { index, data } of await read()) {
        expect([data.buffer.byteLength, data.byteOffset, String(data)]).toEqual([data.length, 0, `entry ${index}`])
        port1.postMessage(data, [data.buffer as ArrayBuffer])
        expect(data.length).toBe(0)
      }
      port1.close()
      port2.close()
    },
  )
})

describe('a shared payload', () => {
  /** Returns a tail and its first entry, which came from the tail cache. */
  async function tailFromCache() {
    await open('binary', 5)
    const tail = wal.tail({ from: 'end' })
    const waiting = tail.next()
    await new Promise(setImmediate)
    await wal.appendBatch(['six', 'seven', 'eight'])
    const entry = (await waiting).value!
    return { tail, entry }
  }

  it('that one reader modifies is still correct for get() and new readers', async () => {
    const { tail, entry } = await tailFromCache()
    Buffer.from(entry.data.buffer).fill(0x78)
    expect(String((await wal.get(7)).data)).toBe('seven')
    expect(String(wal.getSync(8).data)).toBe('eight')
    expect((await all(wal.tail({ from: 6 }), 3)).map(({ data }) => String(data))).toEqual(['six', 'seven', 'eight'])
    await tail.return?.()
  })

  it('that the filter of an NDJSON stream modifies is still correct for other readers', async () => {
    await open('binary', 0)
    const tail = wal.tail()
    const waiting = tail.next()
    await wal.append('one')
    await waiting
    await wal.append('two')

    const filter = ({ data }: Entry<Buffer>) => data.fill(0x78).length > 0
    await wal.readable({ as: 'ndjson', from: 2, live: false, filter }).toArray()
    expect(String((await tail.next()).value?.data)).toBe('two')
    await tail.return?.()
  })

  /** Delivers a binary payload, which NDJSON stores as base64, to two waiting tails. */
  async function deliverToTwoTails(entry: Buffer) {
    await open('ndjson', 0)
    const waiting = [wal.tail(), wal.tail()].map(tail => tail.next())
    await new Promise(setImmediate)
    await wal.append(entry)
    return (await Promise.all(waiting)).map(({ value }) => value!.data) as [Buffer, Buffer]
  }

  it('decoded from base64 and modified is still correct for new readers', async () => {
    const [mine] = await deliverToTwoTails(Buffer.from([0xfe, 0xff]))
    mine.fill(0x78)
    expect((await all(wal.tail(), 1))[0]?.data).toEqual(Buffer.from([0xfe, 0xff]))
  })

  it('decoded from base64 cannot be detached by a transfer', async () => {
    const entry = Buffer.alloc(9000, 0xfe) // Too large for the Buffer pool.
    const [mine, theirs] = await deliverToTwoTails(entry)
    try {
      structuredClone(mine, { transfer: [mine.buffer as ArrayBuffer] })
    } catch (error) {
      expect(error).toMatchObject({ name: 'DataCloneError' })
    }
    expect(theirs.equals(entry)).toBe(true)
  })

  it('cannot be detached by a transfer', async () => {
    const { tail, entry } = await tailFromCache()
    const { port1, port2 } = new MessageChannel()
    // Node.js 20 copies an untransferable buffer. Later versions throw.
    try {
      port1.postMessage(entry.data, [entry.data.buffer as ArrayBuffer])
    } catch (error) {
      expect(error).toMatchObject({ name: 'DataCloneError' })
    }
    expect(markAsUntransferable).toBeTypeOf('function')
    expect(String(entry.data)).toBe('six')
    expect(String((await tail.next()).value?.data)).toBe('seven')
    const [first] = await all(wal.replay(), 1)
    try {
      port1.postMessage(first!.data, [first!.data.buffer as ArrayBuffer])
    } catch {
      expect(first!.data.length).toBeGreaterThan(0)
    }
    expect(String(first!.data)).toBe('entry 1')
    port1.close()
    port2.close()
    await tail.return?.()
  })
})

describe('small reads', () => {
  it('getMany() preserves the requested order and rejects if any index is missing', async () => {
    await open('binary', 20)
    expect((await wal.getMany([20, 1, 1])).map(({ index }) => index)).toEqual([20, 1, 1])
    expect(await wal.getMany([])).toEqual([])
    await expect(wal.getMany([1, 21])).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
    await expect(wal.getMany(3 as never)).rejects.toThrow(TypeError)
  })

  it('getMany() rejects a sparse array', async () => {
    await open('binary', 3)
    const memory = await openMemoryWal()
    await memory.append('one')
    for (const log of [wal, memory]) await expect(log.getMany(new Array<number>(1))).rejects.toThrow()
    await memory.close()
  })

  it('getRange() clamps a short range to the end of the log', async () => {
    await open('binary', 100)
    expect((await wal.getRange(95, 200)).map(({ index }) => index)).toEqual([95, 96, 97, 98, 99, 100])
    expect(await wal.getRange(5, 4)).toEqual([])
    expect(await wal.getRange(101, 110)).toEqual([])
    await expect(wal.getRange(102, 110)).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
    await wal.truncateBefore(50)
    await expect(wal.getRange(49, 50)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it('chunkMaxEntries bounds the chunks of a tail', async () => {
    await open('binary', 0)
    for (let i = 1; i <= 10; i++) await wal.append(`${i}`)
    const lengths: number[] = []
    for await (const chunk of wal.tail({ chunkMaxEntries: 4, to: 10 }).chunks()) lengths.push(chunk.length)
    expect(lengths).toEqual([4, 4, 2])
  })
})
