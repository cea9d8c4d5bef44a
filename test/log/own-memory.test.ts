import { MessageChannel, markAsUntransferable } from 'node:worker_threads'
import { afterEach, describe, expect, it } from 'vitest'
import type { Entry } from '../../src/core/types.js'
import { openMemoryWal } from '../../src/testing/index.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'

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

describe.each(['binary', 'ndjson'] as const)('data of its own, %s', format => {
  it.each([
    ['get', async () => [await wal.get(3)]],
    ['getSync', async () => [wal.getSync(3)]],
    ['getRange of few', () => wal.getRange(2, 5)],
    ['getRange of many', () => wal.getRange(1, 200)],
    ['getMany', () => wal.getMany([9, 2, 9])],
    ['copy: true', () => all(wal.replay({ copy: true }), 200)],
    ['copy: true of a tail', () => all(wal.tail({ copy: true }), 200)],
  ] as [string, () => Promise<Entry<Buffer>[]>][])(
    'is exactly as long as the data, and can be transferred: %s',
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

describe('what one reader does to the memory it was handed', () => {
  /** A tail that has everything in hand, as it lies in the log's memory of the last commits. */
  async function followed() {
    await open('binary', 5)
    const tail = wal.tail({ from: 'end' })
    const waiting = tail.next()
    await new Promise(setImmediate)
    await wal.appendBatch(['six', 'seven', 'eight'])
    const entry = (await waiting).value!
    return { tail, entry }
  }

  it('is changed for no get and no new reader', async () => {
    const { tail, entry } = await followed()
    Buffer.from(entry.data.buffer).fill(0x78)
    expect(String((await wal.get(7)).data)).toBe('seven')
    expect(String(wal.getSync(8).data)).toBe('eight')
    expect((await all(wal.tail({ from: 6 }), 3)).map(({ data }) => String(data))).toEqual(['six', 'seven', 'eight'])
    await tail.return?.()
  })

  /** What two tails are handed that wait side by side when `entry` comes, in a layout where it does not stand as it is. */
  async function sideBySide(entry: Buffer) {
    await open('ndjson', 0)
    const waiting = [wal.tail(), wal.tail()].map(tail => tail.next())
    await new Promise(setImmediate)
    await wal.append(entry)
    return (await Promise.all(waiting)).map(({ value }) => value!.data) as [Buffer, Buffer]
  }

  it('is changed for no new reader, however the data are stored', async () => {
    const [mine] = await sideBySide(Buffer.from([0xfe, 0xff]))
    mine.fill(0x78)
    expect((await all(wal.tail(), 1))[0]?.data).toEqual(Buffer.from([0xfe, 0xff]))
  })

  it('cannot be transferred away from those who wait beside it, however the data are stored', async () => {
    const entry = Buffer.alloc(9000, 0xfe) // More than what Buffer takes out of its pool.
    const [mine, theirs] = await sideBySide(entry)
    try {
      structuredClone(mine, { transfer: [mine.buffer as ArrayBuffer] })
    } catch (error) {
      expect(error).toMatchObject({ name: 'DataCloneError' })
    }
    expect(theirs.equals(entry)).toBe(true)
  })

  it('cannot be transferred away from the others', async () => {
    const { tail, entry } = await followed()
    const { port1, port2 } = new MessageChannel()
    // Node.js 20 leaves what is marked where it is, later ones throw.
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

describe('few entries at a time', () => {
  it('getMany gives them in the order asked for; one that is not there refuses all', async () => {
    await open('binary', 20)
    expect((await wal.getMany([20, 1, 1])).map(({ index }) => index)).toEqual([20, 1, 1])
    expect(await wal.getMany([])).toEqual([])
    await expect(wal.getMany([1, 21])).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
    await expect(wal.getMany(3 as never)).rejects.toThrow(TypeError)
  })

  it('getMany leaves no hole where one was asked for', async () => {
    await open('binary', 3)
    const memory = await openMemoryWal()
    await memory.append('one')
    for (const log of [wal, memory]) await expect(log.getMany(new Array<number>(1))).rejects.toThrow()
    await memory.close()
  })

  it('getRange reads what lies between, and is clamped as a long one is', async () => {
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
