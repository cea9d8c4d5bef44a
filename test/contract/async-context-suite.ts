import { AsyncLocalStorage } from 'node:async_hooks'
import { Readable } from 'node:stream'
import { lastValueFrom } from 'rxjs'
import { describe, expect, test } from 'vitest'
import type { Encoding, EntryMetadata } from '../../src/common/types/entries.js'
import type { AppendableWal, ReadableWal } from '../../src/common/types/log.js'
import { json } from '../../src/index.js'
import { observe } from '../../src/streams/rxjs/observe.js'
import type { FixtureFactory } from '../helpers/log-fixture.js'
import { turns } from '../helpers/waiting.js'

const LAST = 4

interface Filters {
  filter(entry: EntryMetadata): boolean
  filterMetadata(entry: EntryMetadata): boolean
}

/** Creates a reader. The function that it returns reads up to `LAST`, and is called in another context. */
type Route = (wal: ReadableWal<unknown>, filters: Filters) => () => Promise<unknown>

function later(entries: AsyncIterable<unknown>): () => Promise<unknown> {
  return () => Readable.from(entries).toArray()
}

function started(reading: Promise<unknown>): () => Promise<unknown> {
  return () => reading
}

function run(options: { concurrency?: number }): Route {
  return (wal, filters) => {
    const consumer = wal.consumer('c', filters)
    const running = consumer.run(() => undefined, options)
    return () => Promise.all([running, consumer.waitForProcessed(LAST).then(() => consumer.close())])
  }
}

const ROUTES: Record<string, Route> = {
  'tail()': (wal, filters) => later(wal.tail({ to: LAST, ...filters })),
  'tail() of a key': (wal, filters) => later(wal.tail({ to: LAST, key: 'k', ...filters })),
  'tail() of a prefix': (wal, filters) => later(wal.tail({ to: LAST, keyPrefix: 'k', ...filters })),
  'a reverse replay()': (wal, filters) => later(wal.replay({ reverse: true, ...filters })),
  'readable()': (wal, filters) => later(wal.readable({ to: LAST, ...filters })),
  NDJSON: (wal, filters) => later(wal.readable({ as: 'ndjson', to: LAST, ...filters })),
  'Server-Sent Events': (wal, filters) =>
    later(wal.readable({ as: 'sse', ...filters, until: entry => filters.filter(entry) && entry.index === LAST })),
  'observe()': (wal, filters) => started(lastValueFrom(observe(wal, { to: LAST, ...filters }))),
  'chunks() of a consumer': (wal, filters) => {
    const chunks = wal.consumer('c', filters).chunks()
    return async () => {
      for await (const chunk of chunks) if (chunk.lastIndex === LAST) break
    }
  },
  'run()': run({}),
  'a concurrent run()': run({ concurrency: 2 }),
}

type Open = (encoding: Encoding<unknown>) => Promise<{ writer: AppendableWal<unknown>; reader: ReadableWal<unknown> }>

/** `skipped` matches the routes that the reader does not have. */
export function callerContextSuite(open: Open, skipped?: RegExp): void {
  const routes = Object.entries(ROUTES).filter(([name]) => !skipped?.test(name))

  test.each(routes)('the callbacks of %s run in the async context of their reader', async (_name, route) => {
    const tenant = new AsyncLocalStorage<string>()
    const seen = new Set<string | undefined>()
    const note = () => Boolean(seen.add(tenant.getStore()))
    const { writer, reader } = await open(json({ upcast: value => note() && value }))
    const append = () => tenant.run('writer', () => writer.append({}, { key: 'k' }))
    await append()
    await tenant.run('reader', () => reader.tail({ to: 1 }).toArray())

    // This reader is woken first, and starts the feed that the tails of all keys share.
    const other = tenant.run('other', () => reader.tail({ key: 'quiet', to: LAST }).toArray())
    const read = tenant.run('reader', () => route(reader, { filter: note, filterMetadata: note }))
    const reading = tenant.run('other', read)
    for (let index = 2; index <= LAST; index++) await turns().then(append)
    await Promise.all([reading, other])
    expect([...seen]).toEqual(['reader'])
  })

  test('concurrent reads by index decode in the async context of each caller', async () => {
    const tenant = new AsyncLocalStorage<string>()
    const { writer, reader } = await open(json({ upcast: () => tenant.getStore() }))
    await writer.appendBatch([1, 2])
    await reader.tail({ to: 2 }).toArray()

    const read = async () => [await reader.get(1), ...(await reader.getMany([1, 2]))].map(({ data }) => data).join()
    expect(await Promise.all([tenant.run('a', read), tenant.run('b', read)])).toEqual(['a,a,a', 'b,b,b'])
  })
}

export function asyncContextSuite(createFixture: FixtureFactory): void {
  describe('async context', () => {
    callerContextSuite(async encoding => {
      const wal = await createFixture().openAs(encoding)
      return { writer: wal, reader: wal }
    })
  })
}
