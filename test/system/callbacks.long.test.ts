/* The rules for the application's callbacks: what they may return, and in which async context they run. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { join } from 'node:path'
import { PassThrough } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom, lastValueFrom, NEVER, of, Subject } from 'rxjs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { copyWal } from '../../src/extensions/admin/index.js'
import { forwardToHttp } from '../../src/extensions/http/index.js'
import { shareWal } from '../../src/extensions/shared/index.js'
import { MemoryStorage, openMemoryWal, SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import {
  aggregates,
  command,
  type Encoding,
  followWal,
  health,
  json,
  openWal,
  project,
  type RunOptions,
  readModel,
  snapshotStore,
  type Wal,
  type WalConsumer,
} from '../../src/index.js'
import { appendTo, consume, observe, scanLog } from '../../src/rxjs.js'
import { callerContextSuite } from '../contract/async-context-suite.js'
import { serve } from '../helpers/http-server.js'
import { answerTo } from '../helpers/position-row.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { turns } from '../helpers/waiting.js'

/** It is no async function, so only its result shows the mistake. */
const rejecting = (() => Promise.reject(new Error('must not be unhandled'))) as () => never
const ignore = () => undefined
/** Stands for every error policy, and for every handler. None of them may be called. */
const forbidden = vi.fn((): undefined => undefined)

function closeLater<T extends { close(): Promise<void> }>(closable: T): T {
  onTestFinished(() => closable.close().catch(ignore))
  return closable
}

async function emptyLog(encoding: Encoding<unknown> = json(), storage?: MemoryStorage): Promise<Wal<unknown>> {
  return closeLater(await openMemoryWal({ encoding, storage }))
}

/** Has two entries of the key `k`, which `json()` has written. */
async function filledLog(encoding?: Encoding<unknown>): Promise<Wal<unknown>> {
  const storage = new MemoryStorage()
  const writer = await emptyLog(json(), storage)
  await writer.appendEntries([1, 2].map(data => ({ data, key: 'k', timestamp: 1000 })))
  await writer.close()
  return emptyLog(encoding, storage)
}

async function withDeletion(): Promise<Wal<unknown>> {
  const wal = await filledLog()
  await wal.deleteKey('k', 0)
  return wal
}

const newSnapshots = (encoding?: Encoding<unknown>, fileSystem = new SimulatedFileSystem()) =>
  snapshotStore('/snapshots', { encoding, fileSystem })

/** The driver's answers do not matter here, and Node.js 20 has no SQLite. */
const database = {
  exec: ignore,
  prepare: (sql: string) => ({
    get: () => (sql.startsWith('PRAGMA') ? { secure_delete: 1 } : answerTo(sql, null)),
    run: ignore,
  }),
}

type Routes = Record<string, () => Promise<unknown>>

/** Every way to read entries with `filters` from a log with `encoding`. */
function reads(filters: object, encoding?: Encoding<unknown>): Routes {
  const log = () => filledLog(encoding)
  const run = (options: RunOptions<unknown>) => async () => (await log()).consumer('c', filters).run(forbidden, options)
  return {
    'replay()': async () => (await log()).replay(filters).toArray(),
    'a reverse replay()': async () => (await log()).replay({ ...filters, reverse: true }).toArray(),
    'tail()': async () => (await log()).tail(filters).next(),
    'tail() of a key': async () => (await log()).tail({ ...filters, key: 'k' }).next(),
    'readable()': async () => (await log()).readable({ ...filters, live: false }).toArray(),
    NDJSON: async () => (await log()).readable({ ...filters, live: false, as: 'ndjson' }).toArray(),
    'Server-Sent Events': async () => (await log()).readable({ ...filters, live: false, as: 'sse' }).toArray(),
    'observe()': async () => lastValueFrom(observe(await log(), { ...filters, live: false })),
    'chunks() of a consumer': async () => (await log()).consumer('c', filters).chunks().next(),
    "run() with 'skip'": run({ onError: 'skip' }),
    'run() with an onError function': run({ onError: forbidden as never }),
    'run() with dead letters': run({ deadLetter: forbidden as never }),
    "a concurrent run() with 'skip'": run({ concurrency: 2, onError: 'skip' }),
    'consume()': async () => lastValueFrom(consume(await log(), 'c', forbidden, { ...filters, onError: 'skip' })),
    'forwardToHttp()': async () =>
      forwardToHttp((await log()).consumer('c', filters), {
        url: 'http://127.0.0.1:1',
        body: forbidden as never,
        deadLetter: forbidden as never,
      }),
  }
}

function projection(wal: Wal<unknown>, filters: object): Promise<void> {
  const apply = (entries: readonly unknown[]) => entries.length > 0 && Boolean(forbidden())
  return project(wal, 'view', { ...filters, readPosition: ignore, apply })
}

function decodes(encoding: Encoding<unknown>): Routes {
  const log = () => filledLog(encoding)
  return {
    ...reads({}, encoding),
    'get()': async () => (await log()).get(1),
    'getSync()': async () => (await log()).getSync(1),
    'project()': async () => projection(await log(), {}),
    'readModel()': async () =>
      readModel(await log(), 'view', { database, tables: ['rows'], apply: forbidden }).catchUp(),
    'run() of a read model': async () =>
      readModel(await log(), 'view', { database, tables: ['rows'], apply: forbidden }).run(),
    'aggregates()': async () => aggregates(await log(), { initial: () => 0, evolve: forbidden as never }).load('k'),
    'copyWal()': async () => copyWal(await log(), await emptyLog()),
    async 'load() of a snapshot'() {
      const [wal, fileSystem] = [await filledLog(), new SimulatedFileSystem()]
      await newSnapshots(json(), fileSystem).save(wal, 1, {})
      return newSnapshots(encoding, fileSystem).load(wal)
    },
  }
}

function encodes(encoding: Encoding<unknown>): Routes {
  const log = () => emptyLog(encoding)
  const options = { onInvalid: forbidden }
  return {
    'append()': async () => (await log()).append(1),
    'writable() with onInvalid': async () => pipeline([1], (await log()).writable(options)),
    'transform() with onInvalid': async () => (await log()).transform(options).end(1).toArray(),
    'appendTo() with onInvalid': async () => lastValueFrom(of(1).pipe(appendTo(await log(), options))),
    'lines with onInvalid': async () =>
      pipeline(['1\n'], (await log()).writable({ ...options, input: 'lines', as: 'json' })),
    'save() of a snapshot': async () => newSnapshots(encoding).save(await filledLog(), 1, {}),
  }
}

const schema = { '~standard': { version: 1, vendor: 'test', validate: rejecting } } as const
const counter = { initial: () => 0, evolve: (count: number) => count + 1 }

/** Queries a view of a log that has an entry, a deletion, and a snapshot of revision 1 before both. */
async function scanWith(options: object): Promise<number> {
  const fileSystem = new SimulatedFileSystem()
  const wal = closeLater(await openWal('/log', { encoding: json(), fileSystem }))
  await snapshotStore('/log/snapshots/view', { fileSystem, revision: 1 }).save(wal, 0, 0)
  await wal.append(1, { key: 'k' })
  await wal.deleteKey('k', 0)
  return firstValueFrom(scanLog(wal, 'view', { ...counter, revision: 2, ...options }))
}

/**
 * Every callback of the public API that must be synchronous, with the routes that call it. The others may return a
 * promise, which is either awaited or, for a notification such as `onInvalid`, `onProgress` or a listener, ignored.
 */
const SYNCHRONOUS: Record<string, Routes> = {
  filter: {
    ...reads({ filter: rejecting }),
    'project()': async () => projection(await filledLog(), { filter: rejecting }),
    'a concurrent run() with maxAgeMs': async () =>
      (await filledLog())
        .consumer('c', { filter: rejecting })
        .run(forbidden, { concurrency: 2, maxAgeMs: 1, deadLetter: forbidden as never }),
    async 'failNth()'() {
      const fileSystem = new SimulatedFileSystem()
      fileSystem.failNth(1, { filter: rejecting })
      return fileSystem.list('/')
    },
  },
  filterMetadata: reads({ filterMetadata: rejecting }),
  until: { 'Server-Sent Events': async () => (await filledLog()).readable({ as: 'sse', until: rejecting }).toArray() },
  upcast: decodes(json({ upcast: rejecting })),
  decode: decodes({ ...json(), decode: rejecting }),
  encode: encodes({ ...json(), encode: rejecting }),
  encodeInto: { 'append()': async () => (await emptyLog({ ...json(), encodeInto: rejecting })).append(1) },
  'schema.validate': {
    ...encodes(json({ schema })),
    validateOnRead: async () =>
      (await filledLog(json({ schema, validateOnRead: true }))).consumer('c').run(forbidden, { onError: 'skip' }),
  },
  sequence: {
    'writable() with onInvalid': async () =>
      pipeline([1], (await emptyLog()).writable({ producer: { id: 'p', sequence: rejecting }, onInvalid: forbidden })),
  },
  rotateBy: {
    'writable() with onInvalid': async () =>
      pipeline([1], (await emptyLog()).writable({ rotateBy: rejecting, onInvalid: forbidden })),
    'transform() with onInvalid': async () =>
      (await emptyLog()).transform({ rotateBy: rejecting, onInvalid: forbidden }).end(1).toArray(),
    'appendTo() with onInvalid': async () =>
      lastValueFrom(of(1).pipe(appendTo(await emptyLog(), { rotateBy: rejecting, onInvalid: forbidden }))),
    async 'a later line of a producer'() {
      const rotateBy = (line: unknown) => (line === 1 ? line : rejecting())
      const options = { input: 'lines', rotateBy, producer: { id: 'p' }, onInvalid: forbidden } as const
      return pipeline(['1\n2\n'], (await emptyLog()).writable(options))
    },
    async 'a record that a producer skips'() {
      const [wal, producer] = [await emptyLog(), { id: 'p' }]
      await pipeline([1], wal.writable({ producer }))
      return pipeline([1], wal.writable({ rotateBy: rejecting, producer, onInvalid: forbidden }))
    },
  },
  uniqueBy: {
    'writable() with onInvalid': async () =>
      pipeline([1], (await emptyLog()).writable({ uniqueBy: rejecting, onInvalid: forbidden })),
  },
  timeOf: {
    'writable() with onInvalid': async () =>
      pipeline([1], (await emptyLog()).writable({ uniqueBy: () => 1, timeOf: rejecting, onInvalid: forbidden })),
  },
  initial: {
    'aggregates()': async () => aggregates(await filledLog(), { ...counter, initial: rejecting }).load('k'),
    'scanLog()': () => scanWith({ initial: rejecting }),
  },
  evolve: {
    'aggregates()': async () => aggregates(await filledLog(), { ...counter, evolve: rejecting }).load('k'),
    'scanLog()': () => scanWith({ evolve: rejecting }),
  },
  migrate: { 'scanLog()': () => scanWith({ migrations: [{ from: 1, to: 2, migrate: rejecting }] }) },
  decide: {
    'update()': async () => aggregates(await filledLog(), counter).update('k', rejecting),
    async 'update() of a view'() {
      const wal = closeLater(await openWal('/log', { encoding: json(), fileSystem: new SimulatedFileSystem() }))
      return scanLog(wal, 'view', counter).update(rejecting)
    },
  },
  apply: {
    'readModel()': async () =>
      readModel(await filledLog(), 'view', { database, tables: ['rows'], apply: rejecting }).catchUp(),
    'run() of a read model': async () =>
      readModel(await filledLog(), 'view', { database, tables: ['rows'], apply: rejecting }).run(),
  },
  onDelete: {
    'readModel()': async () =>
      readModel(await withDeletion(), 'view', {
        database,
        tables: ['rows'],
        apply: ignore,
        onDelete: rejecting,
      }).catchUp(),
    'run() of a read model': async () =>
      readModel(await withDeletion(), 'view', { database, tables: ['rows'], apply: ignore, onDelete: rejecting }).run(),
    'scanLog()': () => scanWith({ onDelete: rejecting }),
  },
}

// Vitest fails the run if a rejection is unhandled.
describe.each(Object.entries(SYNCHRONOUS))('a promise from %s', (name, routes) => {
  test.each(Object.entries(routes))('fails %s with a TypeError', async (_route, call) => {
    forbidden.mockClear()
    const error = await call().catch(thrown => thrown)
    expect(error).toBeInstanceOf(TypeError)
    expect((error as Error).message).toContain(`${name}() must be synchronous`)
    await turns()
    expect(forbidden).not.toHaveBeenCalled()
  })
})

/** A consumer whose next entry has been deleted. */
async function behindLoss() {
  const wal = await filledLog()
  await wal.consumer('c').checkpoint(1)
  await wal.truncateBefore(await wal.append(3, { key: 'k' }), { keepHeld: false })
  return wal
}

interface Delivery {
  open?: () => Promise<Wal<unknown>>
  start(wal: Wal<unknown>, callback: () => never): Promise<unknown>
}

const handling = (options: RunOptions<unknown>): Delivery => ({
  start: (wal, handler) => wal.consumer('c').run(handler, options),
})
const losing = (options: RunOptions<unknown>): Delivery => ({
  open: behindLoss,
  start: (wal, onLost) => wal.consumer('c').run(forbidden, { ...options, onLost }),
})
const checking = (options: RunOptions<unknown>): Delivery => ({
  async start(wal, check) {
    using sink = await serve((_request, response) => response.end())
    await forwardToHttp(wal.consumer('c'), { ...options, url: sink.url, check })
  },
})
const viewOf = (wal: Wal<unknown>, callbacks: object) =>
  readModel(wal, 'c', { database, tables: ['rows'], apply: ignore, ...callbacks })

/** Every callback after which entries count as processed, on each route with its own handling of errors. */
const PROCESSING: Record<string, Delivery> = {
  "a handler with 'retry'": handling({ onError: 'retry' }),
  "a handler with 'split'": handling({ onError: 'split' }),
  'a handler with an onError function': handling({ onError: forbidden as never }),
  'a handler with dead letters': handling({ deadLetter: forbidden as never }),
  "a concurrent handler with 'skip'": handling({ onError: 'skip', concurrency: 2 }),
  'an async handler of consume()': {
    start: (wal, handler) => lastValueFrom(consume(wal, 'c', async () => handler(), { onError: 'skip' })),
  },
  deadLetter: { start: (wal, deadLetter) => wal.consumer('c').run(rejecting, { deadLetter }) },
  'a concurrent deadLetter': {
    start: (wal, deadLetter) => wal.consumer('c').run(rejecting, { deadLetter, concurrency: 2 }),
  },
  'deadLetter for expired entries': {
    start: (wal, deadLetter) => wal.consumer('c').run(forbidden, { deadLetter, maxAgeMs: 1 }),
  },
  'append() of a deadLetter object': {
    start: (wal, append) => wal.consumer('c').run(rejecting, { deadLetter: { append } }),
  },
  "onLost with 'retry'": losing({ onError: 'retry' }),
  "a concurrent onLost with 'retry'": losing({ onError: 'retry', concurrency: 2 }),
  check: checking({}),
  'check with dead letters': checking({ deadLetter: forbidden as never, onError: 'dead-letter' }),
  'apply of a read model': { start: (wal, apply) => viewOf(wal, { apply }).run() },
  'onDelete of a read model': { open: withDeletion, start: (wal, onDelete) => viewOf(wal, { onDelete }).run() },
}

const padding = Array.from({ length: 1000 }, ignore)

const UNFINISHED: [name: string, described: string, callback: () => unknown][] = [
  ['an Observable', 'an Observable', () => of(1)],
  ["the web platform's Observable", 'an Observable', () => ({ [Symbol.toStringTag]: 'Observable', subscribe: ignore })],
  ['an open Subscription', 'an open Subscription', () => NEVER.subscribe()],
  ['a Subject', 'a Subject', () => new Subject()],
  ['a function', 'a function', () => ignore],
  ['an async generator', 'an iterator', () => (async function* () {})()],
  ['an iterator', 'an iterator', () => [1].values()],
  ['an array of promises', 'an array with a promise', () => [undefined, rejecting(), rejecting()]],
  ['an array of Observables', 'an array with an Observable', () => [of(1)]],
  ['arrays of promises in an array', 'an array with a promise', () => [[rejecting(), rejecting(), rejecting()], []]],
  ['a promise at the start of a long array', 'an array with a promise', () => [rejecting(), ...padding]],
  ['a promise at the end of a long array', 'an array with a promise', () => [...padding, rejecting()]],
]

describe.each(Object.entries(PROCESSING))('%s', (_route, { open = filledLog, start }) => {
  test.each(UNFINISHED)(
    'stops the consumer before its entries if it returns %s',
    async (_name, described, callback) => {
      forbidden.mockClear()
      const wal = await open()
      const error = await start(wal, callback as () => never).catch(thrown => thrown)

      expect(error).toBeInstanceOf(TypeError)
      expect((error as Error).message).toContain(`returned ${described}`)
      expect(wal.consumers()[0]!.checkpointIndex).toBe(open === behindLoss ? 1 : 0)
      expect(health(wal).reasons).toEqual([expect.stringContaining(`returned ${described}`)])
      await turns()
      expect(forbidden).not.toHaveBeenCalled()
    },
  )
})

describe('unfinished work', () => {
  test.each(UNFINISHED)('fails catchUp() of a read model if it is %s', async (_name, described, apply) => {
    await expect(viewOf(await filledLog(), { apply }).catchUp()).rejects.toThrow(`returned ${described} at entry 1`)
  })

  test('is no answer of the apply() of project()', async () => {
    const apply = (entries: readonly unknown[]) => (entries.length > 0 && of(true)) as boolean
    await expect(project(await filledLog(), 'c', { readPosition: ignore, apply })).rejects.toThrow(TypeError)
  })

  test('stops the run even if the handler has exceeded its timeout', async () => {
    const consumer = (await filledLog()).consumer('c')
    const running = consumer.run((_, { signal }) => once(signal, 'abort').then(() => of(1)), {
      handlerTimeoutMs: 1,
      onError: 'skip',
    })
    await expect(Promise.race([running, consumer.waitForCaughtUp()])).rejects.toThrow('returned an Observable')
  })

  test('comes with advice for the items of an array, which lastValueFrom() would not take', async () => {
    const running = (await filledLog()).consumer('c').run(async entries => entries.map(entry => of(entry)))
    await expect(running).rejects.toThrow(/each item in a for\.\.\.of loop.*Await lastValueFrom/)
  })

  test('is found at every place of an array with one item for each entry', async () => {
    const wal = await emptyLog()
    await wal.appendBatch(padding.map(() => 0))
    const running = wal.consumer('c').run(async entries => entries.map(({ index }) => index === 500 && rejecting()))
    await expect(running).rejects.toThrow('an array with a promise')
  })
})

// The type check is the test.
void ((consumer: WalConsumer<unknown>) => [
  // @ts-expect-error An array of promises
  consumer.run(entries => entries.map(async () => {})),
  // @ts-expect-error An Observable
  consumer.run(ignore, { onLost: () => of(1) }),
  // @ts-expect-error A query that nobody has run
  forwardToHttp(consumer, { url: '', check: () => ({ execute: ignore }) }),
])

// An arrow function returns its last value by accident.
describe('a finished result', () => {
  const revoked = Proxy.revocable([], {})
  revoked.revoke()

  async function deliverWith(callback: () => unknown): Promise<void> {
    const wal = await filledLog()
    const consumer = wal.consumer('c')
    await Promise.race([consumer.run(async () => callback(), { chunkMaxEntries: 1 }), consumer.waitForCaughtUp()])
    await viewOf(wal, { apply: callback }).catchUp()
  }

  test.each<[string, () => unknown]>([
    ['the result of a statement', () => ({ changes: 1, lastInsertRowid: 1 })],
    ['a client with subscribe()', () => ({ subscribe: () => expect.fail() })],
    ['a stream, as a logger is', () => new PassThrough()],
    ['a hash', () => createHash('sha1').update('a')],
    ['an open client', () => ({ closed: false, subscribe: ignore, unsubscribe: ignore })],
    ['data with the fields of a Subscription', () => ({ closed: false, unsubscribe: true })],
    ['a finished Subscription', () => of(1).subscribe()],
    ['a Map', () => new Map([[1, 2]])],
    ['a Buffer', () => Buffer.from('a')],
    ['a page with next()', () => ({ items: [], next: ignore })],
    ['a Response', () => new Response('ok')],
    ['data with the name of a protocol', () => ({ '@@observable': true, then: 'later', next: 'page-2' })],
    ['an array of such data', () => [{ '@@observable': true }, { then: 'later' }, null, Object.create(null), [[]]]],
    ['the results of allSettled()', () => [{ status: 'fulfilled', value: 1 }]],
    ['an array with a revoked Proxy', () => [revoked.proxy]],
  ])('is accepted if it is %s', (_name, callback) => deliverWith(callback))

  test('costs the same whatever the length of an array', async () => {
    const countReads = async (length: number) => {
      let reads = 0
      const get = (target: unknown[], key: PropertyKey) => ++reads && Reflect.get(target, key)
      const row = new Proxy(Array(length).fill(0), { get })
      const state = new Proxy(Array(length).fill(row), { get })
      await deliverWith(() => state)
      return reads
    }
    expect(await countReads(100_000)).toBe(await countReads(100))
  })

  test('of command() belongs to its caller, whatever it is', async () => {
    const wal = await emptyLog()
    for (const value of [ignore, of(1), [1].values()]) expect((await command(wal, () => value)).value).toBe(value)
  })
})

// The contract suites run these tests on the writer of each backend.
describe('on a follower', () => {
  callerContextSuite(async encoding => {
    const fileSystem = new SimulatedFileSystem()
    const writer = closeLater(await openWal('/log', { encoding, fileSystem }))
    return { writer, reader: closeLater(await followWal('/log', { encoding, fileSystem, pollIntervalMs: 1 })) }
  }, /consumer|run/)
})

describe.skipIf(process.platform === 'win32')('on a shared log', () => {
  test('health() of each handle reports its own consumer that has returned unfinished work', async () => {
    const root = tempDirectory('callbacks')
    for (const name of ['owner', 'member']) {
      const wal = closeLater(await shareWal(join(root, 'log'), { encoding: json() }))
      await wal.append(1)
      expect(health(wal).reasons).toEqual([])
      await expect(wal.consumer(name, { directory: join(root, name) }).run(async () => of(1))).rejects.toThrow(
        TypeError,
      )
      expect(health(wal).reasons).toEqual([expect.stringContaining(`Consumer ${name} has stopped`)])
    }
  })

  callerContextSuite(async encoding => {
    const directory = join(tempDirectory('callbacks'), 'log')
    const writer = closeLater(await shareWal(directory, { encoding }))
    return { writer, reader: closeLater(await shareWal(directory, { encoding })) }
  }, /consumer|run/)
})

describe('the async context of the caller', () => {
  const tenant = new AsyncLocalStorage<string>()
  const asEachTenant = <R>(call: (name: string) => R) =>
    Promise.all(['north', 'south'].map(name => tenant.run(name, call, name)))

  test('is that of the upcast of transform(), whoever writes to it', async () => {
    const wal = await emptyLog(json({ upcast: () => tenant.getStore() }))
    const stream = tenant.run('reader', () => wal.transform())
    tenant.run('writer', () => stream.end(1))
    expect(await stream.toArray()).toMatchObject([{ data: 'reader' }])
  })

  test('is that of decide(), also after a conflict', async () => {
    const counters = aggregates(await emptyLog(), counter)
    await asEachTenant(name =>
      counters.update('k', () => {
        expect(tenant.getStore()).toBe(name)
        return [name]
      }),
    )
  })
})
