import { afterEach, describe, expect, it } from 'vitest'
import { sizes } from '../../../src/common/tuning.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

const MIB = 1 << 20
/** The reads of a replay before its window reaches full size. */
const FIRST = [{ length: 32_768 }, { length: 131_072 }]
const ENTRY_BYTES = 1000

let wal: BytesWal | undefined
afterEach(() => wal?.close())

/** Each payload contains its index. */
async function openFilled(mebibytes: number): Promise<{ wal: BytesWal; watched: WatchedReads }> {
  const watched = new WatchedReads(new SimulatedFileSystem())
  wal = await openBytes(watched.fileSystem, { sync: 'never', segmentMaxBytes: 4 * MIB })
  await appendUpTo(wal, Math.ceil((mebibytes * MIB) / ENTRY_BYTES), 'first')
  watched.reads = []
  return { wal, watched }
}

/** In commits of 50 entries. */
async function appendUpTo(log: BytesWal, last: number, text: string): Promise<void> {
  while (log.lastIndex < last) {
    for (let i = 0; i < 50 && log.lastIndex < last; i++) log.submit(payload(log.lastIndex + 1, text))
    await log.waitForCommit(log.lastIndex)
  }
}

function payload(index: number, text: string): Buffer {
  return Buffer.alloc(ENTRY_BYTES, `${text} ${index} `)
}

/** Reads `count` chunks and returns the last index. */
async function take(chunks: AsyncIterator<readonly { index: number }[]>, count: number): Promise<number> {
  let last = 0
  for (let i = 0; i < count; i++) last = (await chunks.next()).value?.at(-1)?.index ?? last
  return last
}

async function rest(chunks: AsyncIterable<readonly { index: number; data: Buffer }[]>) {
  const seen: { index: number; data: Buffer }[] = []
  for await (const chunk of chunks) seen.push(...chunk)
  return seen
}

describe('a replay reads ahead', () => {
  it('from its second chunk, rereading only commits that cross a window boundary', async () => {
    const { wal, watched } = await openFilled(8)
    const chunks = wal.replay().chunks()
    await take(chunks, 1)
    expect(watched).toMatchObject({ pending: 0, reads: FIRST.slice(0, 1) })
    watched.hold(MIB)
    const last = await take(chunks, 1)
    expect(watched).toMatchObject({ pending: 1, reads: [...FIRST, { length: sizes.windowBytes }] })
    watched.release()
    expect(await rest(chunks)).toHaveLength(wal.lastIndex - last)
    const stored = wal.segments().reduce((sum, { bytes }) => sum + bytes, 0)
    expect(watched.bytes).toBeLessThan(stored + 8 * 70_000)
  })

  it('only within the requested range', async () => {
    const { wal, watched } = await openFilled(4)
    expect(await rest(wal.replay({ to: 900 }).chunks())).toHaveLength(900)
    expect(watched.bytes).toBeLessThanOrEqual(MIB)
  })

  it('into the next segment', async () => {
    const { wal, watched } = await openFilled(9)
    const [first] = wal.segments()
    const chunks = wal.replay({ from: first!.lastIndex - 500 }).chunks()
    watched.reads = []
    for (let last = 0; last < first!.lastIndex; ) last = await take(chunks, 1)
    expect(watched.reads.some(({ position }) => position === 4096)).toBe(true)
    expect((await rest(chunks)).at(-1)?.index).toBe(wal.lastIndex)
  })
})

describe('during read-ahead', () => {
  /** A replay that has delivered two chunks and whose read-ahead is blocked. */
  async function reading() {
    const { wal, watched } = await openFilled(8)
    const chunks = wal.replay().chunks()
    await take(chunks, 1)
    watched.hold(MIB)
    const last = await take(chunks, 1)
    expect(watched.pending).toBe(1)
    return { wal, watched, chunks, last }
  }

  it('the reader can stop', async () => {
    const { wal, watched, chunks } = await reading()
    await chunks.return?.()
    watched.release()
    expect(await rest(wal.replay().chunks())).toHaveLength(wal.lastIndex)
  })

  it('closing the log waits for the read, and fails the replay with WAL_CLOSED', async () => {
    const { wal, watched, chunks } = await reading()
    const closing = wal.close()
    await turns(100)
    expect(wal.status).toBe('closing')
    watched.release()
    await closing
    await expect(rest(chunks)).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  })

  it('truncateAfter() discards the stale window', async () => {
    const { wal, watched, chunks, last } = await reading()
    const end = wal.lastIndex
    const truncation = wal.truncateAfter(last + 10)
    watched.release()
    await truncation
    await appendUpTo(wal, end, 'second')
    const seen = await rest(chunks)
    expect(seen.map(({ index }) => index)).toEqual(Array.from(seen, (_, i) => last + 1 + i))
    expect(seen.at(-1)?.index).toBe(last + 10)
    for (const { index, data } of seen) expect(data.equals(payload(index, 'first'))).toBe(true)
  })

  it('truncateBefore() fails the replay with WAL_TRUNCATED', async () => {
    const { wal, watched, chunks } = await reading()
    await wal.truncateBefore(wal.lastIndex - 10)
    watched.release()
    await expect(rest(chunks)).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'before' })
  })
})

describe('many slow cursors', () => {
  const COUNT = 200

  it('use smaller windows to stay within the memory budget', async () => {
    const { wal, watched } = await openFilled(3)
    const cursors = Array.from({ length: COUNT }, () => wal.replay().chunks())
    for (const cursor of cursors) expect((await cursor.next()).value?.[0]?.index).toBe(1)
    // Reading the second chunk releases the first window.
    watched.reads = []
    for (const cursor of cursors) await take(cursor, 1)
    expect(watched.bytes).toBeGreaterThan(30 * MIB)
    expect(watched.bytes).toBeLessThanOrEqual(32 * MIB + COUNT * 65_536)
    // Closing cursors returns their budget.
    for (const cursor of cursors.slice(1)) await cursor.return?.()
    expect((await rest(cursors[0]!)).at(-1)?.index).toBe(wal.lastIndex)
    watched.reads = []
    await take(wal.replay().chunks(), 2)
    expect(watched.reads).toMatchObject([...FIRST, { length: sizes.windowBytes }])
  })

  it('release their budget whether they finish or stop early', async () => {
    const { wal, watched } = await openFilled(3)
    for (let round = 0; round < 40; round++) {
      const chunks = wal.replay({ to: round % 2 === 0 ? 1500 : wal.lastIndex }).chunks()
      await take(chunks, 3)
      if (round % 4 < 2) await chunks.return?.()
      else await rest(chunks)
    }
    watched.reads = []
    await take(wal.replay().chunks(), 2)
    expect(watched.reads).toMatchObject([...FIRST, { length: sizes.windowBytes }])
  })
})

describe('get() of a recent entry', () => {
  it('uses the tail cache while a tail is open', async () => {
    const { wal, watched } = await openFilled(1)
    const tail = wal.tail({ from: 'end' })
    const last = wal.lastIndex
    await appendUpTo(wal, last + 20, 'followed')
    const entry = await wal.get(last + 7)
    expect(entry.data.equals(payload(last + 7, 'followed'))).toBe(true)
    expect(watched.reads).toEqual([])
    expect((await wal.get(last)).data.equals(payload(last, 'first'))).toBe(true)
    expect(watched.reads).not.toEqual([])
    // The payload is a copy, so modifying it does not affect the tail.
    entry.data.fill(0)
    for (let i = 0; i < 6; i++) await tail.next()
    expect((await tail.next()).value?.data.equals(payload(last + 7, 'followed'))).toBe(true)
    await tail.return?.()
  })
})
