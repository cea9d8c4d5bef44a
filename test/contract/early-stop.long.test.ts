// A shutdown can overtake the start of any long-running call. Wherever it does, the call ends as its documentation says.
import { getEventListeners, once } from 'node:events'
import { rmSync } from 'node:fs'
import { createServer, IncomingMessage, ServerResponse } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import { join } from 'node:path'
import { PassThrough, Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import sqlite from 'node-sqlite3-wasm'
import { lastValueFrom, type Observable } from 'rxjs'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { forwardToHttp, sendEvents } from '../../src/extensions/http/index.js'
import { shareWal } from '../../src/extensions/shared/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import {
  followWal,
  type Logger,
  project,
  type ReadableWal,
  readModel,
  text,
  type Wal,
  type WalFollower,
} from '../../src/index.js'
import { consume, observe } from '../../src/rxjs.js'
import { range } from '../helpers/consumers/logs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { directory, openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { IS_SOAK } from '../helpers/tier.js'
import { turns } from '../helpers/waiting.js'

/** The first 30 promise ticks, and then the first iterations of the event loop. */
const MOMENTS = [
  ...range(0, 30).map(ticks => ({ ticks, turns: 0 })),
  ...range(1, IS_SOAK ? 30 : 5).map(turns => ({ ticks: 0, turns })),
]

const reason = new Error('enough')
const ignore = () => {}
const root = tempDirectory('early-stop')
const sink = createServer((request, response) => request.resume().on('end', () => response.end()))

beforeAll(async () => {
  await once(sink.listen(0, '127.0.0.1'), 'listening')
})
afterAll(() => {
  sink.close()
  sink.closeAllConnections()
  rmSync(root, { recursive: true, force: true })
})

interface Context<Log = ReadableWal<string>> {
  wal: Log
  signal: AbortSignal
  /** The option that a consumer needs, unless the log is the writer. */
  place: { directory?: string }
  /** Closes what a call has opened, after the call has ended. */
  defer(close: () => unknown): void
}

/** `'aborted'` is a rejection with the signal's reason, or with an error that has it as its cause. */
type Outcome = 'resolves' | 'aborted' | 'WAL_CLOSED'

interface Call<Log> {
  name: string
  /** Only for the log that `openWal()` returns. */
  needsWriter?: true
  onClose: Outcome
  onAbort: Outcome
  /** Prepares the call, and returns the function that starts it. */
  prepare(context: Context<Log>): Promise<() => Promise<unknown>> | (() => Promise<unknown>)
}

const RUN = { onClose: 'resolves', onAbort: 'resolves' } as const
const READ = { onClose: 'resolves', onAbort: 'aborted' } as const
const WAIT = { onClose: 'WAL_CLOSED', onAbort: 'aborted' } as const

async function drain(items: AsyncIterable<unknown>, onItem = ignore): Promise<void> {
  for await (const _ of items) onItem()
}

/** Resolves if a tail ends with all three entries, or fails with WAL_CLOSED before it has them. */
async function allOrClosed(read: (onEntry: () => void) => Promise<unknown>): Promise<void> {
  let count = 0
  try {
    await read(() => count++)
  } catch (error) {
    if (count < 3 && outcomeOf(error) === 'WAL_CLOSED') return
    throw error
  }
  expect(count).toBe(3)
}

const completion = (observable: Observable<unknown>) => lastValueFrom(observable, { defaultValue: undefined })

function memoryView() {
  let position: string | null = null
  return {
    readPosition: () => position,
    apply(entries: { position: string; previousPosition: string | null }) {
      if (entries.previousPosition !== position) return false
      position = entries.position
      return true
    },
  }
}

function memoryDatabase(defer: Context['defer']) {
  const database = new sqlite.Database()
  defer(() => database.close())
  database.exec('CREATE TABLE rows (n)')
  return {
    exec: (sql: string) => database.exec(sql),
    prepare: (sql: string) => ({
      get: (...values: string[]) => database.get(sql, values),
      run: (...values: string[]) => database.run(sql, values),
    }),
  }
}

/** A request and a response on a connection that discards what it gets. */
function exchange(): [IncomingMessage, ServerResponse] {
  const socket = new PassThrough().resume() as unknown as Socket
  const request = Object.assign(new IncomingMessage(socket), { method: 'GET' })
  const response = new ServerResponse(request)
  response.assignSocket(socket)
  response.on('finish', () => socket.destroy())
  return [request, response]
}

const CALLS: Call<Wal<string>>[] = [
  {
    name: 'tail()',
    ...READ,
    prepare:
      ({ wal, signal }) =>
      () =>
        allOrClosed(onEntry => drain(wal.tail({ signal }), onEntry)),
  },
  {
    name: 'tail() of a key',
    ...READ,
    prepare:
      ({ wal, signal }) =>
      () =>
        allOrClosed(onEntry => drain(wal.tail({ key: 'k', signal }), onEntry)),
  },
  {
    name: 'readable()',
    ...READ,
    prepare:
      ({ wal, signal }) =>
      () =>
        allOrClosed(onEntry => finished((wal.readable({ signal }) as Readable).on('data', onEntry))),
  },
  {
    name: 'observe()',
    ...READ,
    prepare:
      ({ wal, signal }) =>
      () =>
        allOrClosed(onEntry => observe(wal, { signal }).forEach(onEntry)),
  },
  {
    name: 'chunks() of a consumer',
    ...READ,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        drain(wal.consumer('c', place).chunks({ signal })),
  },
  {
    name: 'run() of a consumer',
    ...RUN,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        wal.consumer('c', place).run(ignore, { signal }),
  },
  {
    name: 'run() with concurrency',
    ...RUN,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        wal.consumer('c', place).run(async () => {}, { signal, concurrency: 2 }),
  },
  {
    name: 'run() with lingerMs, from a time',
    ...RUN,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        wal.consumer('c', { ...place, from: { timestamp: 0 } }).run(ignore, { signal, lingerMs: 60_000 }),
  },
  {
    name: 'consume()',
    ...RUN,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        completion(consume(wal, 'c', ignore, { ...place, signal })),
  },
  {
    name: 'forwardToHttp()',
    ...RUN,
    prepare({ wal, signal, place }) {
      const url = `http://127.0.0.1:${(sink.address() as AddressInfo).port}`
      return () => forwardToHttp(wal.consumer('c', place), { url, signal })
    },
  },
  {
    name: 'project()',
    ...RUN,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        project(wal, 'c', { ...place, ...memoryView(), signal }),
  },
  {
    name: 'run() of a read model',
    needsWriter: true,
    ...RUN,
    prepare({ wal, signal, defer }) {
      const model = readModel(wal, 'c', { database: memoryDatabase(defer), tables: ['rows'], apply: ignore })
      return () => model.run({ signal })
    },
  },
  {
    name: 'sendEvents()',
    ...RUN,
    prepare:
      ({ wal, signal }) =>
      () =>
        sendEvents(wal, ...exchange(), { signal }),
  },
  {
    name: 'a pipeline into writable()',
    needsWriter: true,
    ...WAIT,
    prepare({ wal, signal }) {
      async function* endless() {
        for (;;) yield await turns(1).then(() => 'e')
      }
      return () => pipeline(Readable.from(endless()), wal.writable(), { signal })
    },
  },
  {
    name: 'waitForCommit()',
    needsWriter: true,
    ...WAIT,
    prepare:
      ({ wal, signal }: Context<WalFollower<string>>) =>
      () =>
        wal.waitForCommit(9, { signal }),
  },
  {
    name: 'waitForDurable()',
    needsWriter: true,
    ...WAIT,
    prepare:
      ({ wal, signal }) =>
      () =>
        wal.waitForDurable(9, { signal }),
  },
  {
    name: 'waitForProcessed() of the log',
    needsWriter: true,
    ...WAIT,
    prepare:
      ({ wal, signal }) =>
      () =>
        wal.waitForProcessed('c', 9, { signal }),
  },
  {
    name: 'waitForProcessed() of a consumer',
    ...WAIT,
    prepare:
      ({ wal, signal, place }) =>
      () =>
        wal.consumer('c', place).waitForProcessed(9, { signal }),
  },
]

const fill = (wal: Pick<Wal<string>, 'appendBatch'>) => wal.appendBatch(['a', 'b', 'c'], { key: 'k' })
let sharedCount = 0

/** Each opens a log with three entries. Writing the reserve would double the time that this takes. */
const LOGS = {
  async writer(logger: Logger) {
    const wal = await openLog(undefined, { logger, reserveBytes: 0 })
    await fill(wal)
    return { wal, place: {} }
  },
  async follower(logger: Logger) {
    const fileSystem = new SimulatedFileSystem()
    await using writer = await openLog(fileSystem, { reserveBytes: 0 })
    await fill(writer)
    return { wal: await followWal(directory, { fileSystem, logger, encoding: text() }), place: { directory: '/own' } }
  },
  async shared(logger: Logger) {
    const path = join(root, String(++sharedCount))
    const wal = await shareWal(join(path, 'log'), { logger, encoding: text() })
    await fill(wal)
    return { wal, place: { directory: join(path, 'own') } }
  },
}

function outcomeOf(error: unknown): unknown {
  const { code, cause } = Object(error)
  if (error === reason || cause === reason) return 'aborted'
  return code === 'WAL_CLOSED' ? code : String(error)
}

/** Returns what differs from a clean end with the expected outcome. */
async function stopEarly(
  kind: keyof typeof LOGS,
  call: Call<Wal<string>>,
  how: 'onClose' | 'onAbort',
  moment: (typeof MOMENTS)[0],
) {
  const { logger, lines } = fakeLogger()
  const { wal, place } = await LOGS[kind](logger)
  const stopping = new AbortController()
  const { signal } = stopping
  const deferred: (() => unknown)[] = []
  const start = await call.prepare({ wal: wal as Wal<string>, signal, place, defer: close => deferred.push(close) })

  const ended = start().then(() => 'resolves', outcomeOf)
  for (let tick = 0; tick < moment.ticks; tick++) await null
  if (moment.turns > 0) await turns(moment.turns)
  const [outcome] = await Promise.all([ended, how === 'onClose' ? wal.close() : stopping.abort(reason)])
  await wal.close()
  for (const close of deferred) await close()

  const problems = lines.filter(({ level }) => level === 'warn' || level === 'error').map(({ message }) => message)
  if (outcome !== call[how]) problems.push(String(outcome))
  if (how === 'onClose' && getEventListeners(signal, 'abort').length > 0) problems.push('a listener is left')
  return problems.map(problem => `after ${moment.ticks} ticks and ${moment.turns} turns: ${problem}`)
}

// A shared log needs a real disk, on which opening a thousand logs takes too long for every run.
describe.each(CAN_SHARE && IS_SOAK ? (['writer', 'follower', 'shared'] as const) : (['writer', 'follower'] as const))(
  'on a %s',
  kind => {
    describe.each(CALLS.filter(call => kind === 'writer' || !call.needsWriter))('$name', call => {
      it.each([
        ['the log closes', 'onClose'],
        ['its signal aborts', 'onAbort'],
      ] as const)('ends as documented if %s during its start', async (_, how) => {
        const problems: string[] = []
        for (const moment of MOMENTS) problems.push(...(await stopEarly(kind, call, how, moment)))
        expect(problems).toEqual([])
      })
    })
  },
)
