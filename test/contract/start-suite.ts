import { Readable } from 'node:stream'
import { firstValueFrom } from 'rxjs'
import { expect, test } from 'vitest'
import type { Entry, From, ReadableWal, Wal, WalError } from '../../src/index.js'
import { observe } from '../../src/rxjs.js'
import { turns } from '../helpers/waiting.js'

export interface ReaderSetUp {
  writer: Wal<unknown>
  /** The writer itself, a follower or a shared log. */
  reader: ReadableWal<unknown> & { catchUp?(): Promise<unknown> }
}

type Options = { from: From; key?: string; keyPrefix?: string }
type Item = Entry<unknown> | readonly Entry<unknown>[] | Buffer
type Open = (log: ReadableWal<unknown>, options: Options) => AsyncIterable<Item>

const tails: Record<string, Open> = {
  'tail()': (log, options) => log.tail(options),
  'chunks()': (log, options) => log.tail(options).chunks(),
  'readable()': (log, options) => log.readable(options),
  NDJSON: (log, options) => log.readable({ ...options, as: 'ndjson' }),
  SSE: (log, options) => log.readable({ ...options, as: 'sse' }),
}
const replays: Record<string, Open> = {
  'replay()': (log, options) => log.replay(options),
  'a reverse replay': (log, options) => log.replay({ ...options, reverse: true }),
  'a finite readable()': (log, options) => log.readable({ ...options, live: false }),
}
const key = 'job/1'
const selections = (['start', { timestamp: 1 }] as const).flatMap((from): Options[] => [
  { from },
  { from, key },
  { from, keyPrefix: 'job/' },
])

/** Returns the first index that is delivered, or else the error's code, or 'empty'. */
async function outcomeOf(source: AsyncIterable<Item>): Promise<number | string> {
  try {
    for await (const item of source) {
      const match = /"index":(\d+)/.exec(
        Buffer.isBuffer(item) || typeof item === 'string' ? String(item) : JSON.stringify(item),
      )
      if (match !== null) return Number(match[1])
    }
    return 'empty'
  } catch (error) {
    return (error as WalError).code
  }
}

async function catchUp(reader: ReaderSetUp['reader']): Promise<void> {
  await reader.catchUp?.()
  // A shared log catches up for each read, and has then opened its earlier cursors.
  await reader.version(key)
  await turns()
}

/** Opens each kind of reader with each selection, and reads nothing yet. */
async function openAll(reader: ReaderSetUp['reader'], kinds: Record<string, Open>) {
  await catchUp(reader)
  const opened = Object.entries(kinds).flatMap(([kind, open]) =>
    selections.map(options => ({ name: `${kind} ${JSON.stringify(options)}`, source: open(reader, options) })),
  )
  await catchUp(reader)
  return opened
}

/** Which deleted entries a reader from 'start' or a timestamp may pass. */
export function startSuite(setUp: () => Promise<ReaderSetUp>, { canReset = true } = {}): void {
  test('a reader passes the entries from before its call that are deleted before its first read', async () => {
    const { writer, reader } = await setUp()
    await writer.appendBatch([1, 2, 3], { key })
    const readers = await openAll(reader, { ...tails, ...replays })
    await writer.truncateBefore(3)
    await catchUp(reader)
    for (const { name, source } of readers) expect(await outcomeOf(source), name).toBe(3)
  })

  test('a reader fails once the log has moved past the end that it had at the call', async () => {
    const { writer, reader } = await setUp()
    await writer.append(1, { key })
    const readers = await openAll(reader, { ...tails, ...replays })
    await writer.appendBatch([2, 3], { key })
    await writer.truncateBefore(3)
    await catchUp(reader)
    for (const { name, source } of readers) expect(await outcomeOf(source), name).toBe('WAL_TRUNCATED')
  })

  const bounded: Record<string, Open> = {
    ...replays,
    'a tail with to': (log, options) => log.tail({ ...options, to: 3 }),
    'SSE with to': (log, options) => log.readable({ ...options, as: 'sse', to: 3 }),
  }

  test.each([2, 4])('a read with an end fails if truncateBefore(%d) follows an append that it lacks', async index => {
    const { writer, reader } = await setUp()
    await writer.appendBatch([1, 2, 3], { key })
    const [readers, endless] = [await openAll(reader, bounded), await openAll(reader, tails)]
    await writer.append('snapshot', { key })
    await writer.truncateBefore(index)
    await catchUp(reader)

    const error = { code: 'WAL_TRUNCATED', lost: 'before', message: expect.stringContaining('read again') }
    for (const { name, source } of readers)
      await expect(Readable.from(source).toArray(), name).rejects.toMatchObject(error)
    for (const { name, source } of endless) expect([1, index], name).toContain(await outcomeOf(source))
    expect(await outcomeOf(reader.replay())).toBe(index)
  })

  test('a read of a key that lacks its first version passes the replacement of another key', async () => {
    const { writer, reader } = await setUp()
    await writer.appendEntries([key, 'other', key].map(each => ({ key: each, data: 0 })))
    await writer.truncateBefore(2)
    const readers = (await openAll(reader, bounded)).filter(({ name }) => name.includes(key))
    await writer.append('snapshot', { key: 'other' })
    await writer.truncateBefore(3)
    await catchUp(reader)
    for (const { name, source } of readers) {
      const items = await Readable.from(source).toArray()
      expect(await outcomeOf(Readable.from(items)), name).toBe(3)
    }
  })

  const removals = canReset ? (['truncateBefore', 'reset'] as const) : (['truncateBefore'] as const)
  test.each(removals)('a tail of an empty log delivers the first entry or fails, if %s() deletes it', async remove => {
    const { writer, reader } = await setUp()
    const readers = await openAll(reader, tails)
    await writer.appendBatch([1, 2], { key })
    await writer[remove](3)
    await writer.append(3, { key })
    await catchUp(reader)
    for (const { name, source } of readers) expect([1, 'WAL_TRUNCATED'], name).toContain(await outcomeOf(source))
  })

  test('the tail of a quiet key or prefix outlasts the deletion of other keys', async () => {
    const { writer, reader } = await setUp()
    const waiting = (await openAll(reader, tails)).filter(({ name }) => name.includes('job/'))
    const outcomes = waiting.map(({ source }) => outcomeOf(source))
    const observed = firstValueFrom(observe(reader, { key }))
    const unread = reader.tail({ key })
    // This tail shows how far the log has passed on its entries to the tails of keys.
    await using other = reader.tail({ key: 'other' })
    for (let index = 1; index <= 4; index++) {
      await catchUp(reader)
      await writer.append(index, { key: 'other' })
      await other.next()
    }
    await writer.truncateBefore(3)
    await catchUp(reader)
    await writer.append(5, { key })
    expect(await Promise.all(outcomes)).toEqual(waiting.map(() => 5))
    expect([(await observed).index, await outcomeOf(unread)]).toEqual([5, 5])
  })
}
