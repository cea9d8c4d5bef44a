// Every way to read, on a writer and on a follower.
import type { Readable } from 'node:stream'
import { health, type ReplayOptions, type WalError, type WalFollower } from '../../../../src/index.js'
import { observe } from '../../../../src/rxjs.js'
import { check, type Write } from '../oracle.js'
import { idOf } from '../recover.js'
import type { Scene } from '../scene.js'
import { type Calls, type Row, type Rows, startRows, together, waitsFor } from './row.js'

type Reader = WalFollower<string>
type Seen = { index: number; data: string }
type Request = Pick<ReplayOptions, 'key' | 'keyPrefix' | 'reverse' | 'chunkMaxEntries'> & {
  from?: 'start' | 3 | { timestamp: 0 }
}

/** A follower shows only durable entries. */
const levelOf = (scene: Scene, log: Reader) => (log === scene.wal ? scene.acknowledged : 'durable')

/** Whoever sees an entry may rely on it. */
function see(scene: Scene, log: Reader, { index, data }: Seen): Write {
  const write = scene.oracle.writes.find(({ id }) => id === idOf(data))
  check(write?.index === index, `got a wrong entry at ${index}`)
  scene.oracle.claimSeen(levelOf(scene, log), write)
  return write
}

/** Checks what one reader gets: the selected entries of one history, in order and without gaps. */
export class Delivery {
  readonly seen: Write[] = []
  readonly #scene: Scene
  readonly #log: Reader
  readonly #request: Request

  constructor(scene: Scene, log: Reader, request: Request = {}) {
    this.#scene = scene
    this.#log = log
    this.#request = request
  }

  add(entry: Seen): void {
    const [write, last] = [see(this.#scene, this.#log, entry), this.seen.at(-1)]
    check(this.#selects(write), `got entry ${write.index} of another key`)
    this.seen.push(write)
    if (last === undefined) return

    const [older, newer] = this.#request.reverse ? [write, last] : [last, write]
    check(this.#selectedBefore(newer) === older, `got entry ${write.index} after ${last.index}`)
  }

  assertHas(writes: readonly Write[]): void {
    // A follower can see a truncation whose fsync then fails in the writer.
    const firstIndex = Math.max(this.#scene.wal.firstIndex, this.#log.firstIndex)
    const from = this.#request.from === 3 ? 3 : firstIndex
    const isDue = (write: Write) => write.index >= from && this.#selects(write) && !this.#scene.oracle.mayBeCut(write)
    const missing = writes.find(write => isDue(write) && !this.seen.includes(write))
    check(missing === undefined, `lacks entry ${missing?.index}`)
  }

  assertCaughtUp(): void {
    this.assertHas(this.#scene.shownBy(this.#log))
  }

  #selects({ key }: Write): boolean {
    return key === (this.#request.key ?? this.#request.keyPrefix ?? key)
  }

  #selectedBefore({ id, index }: Write): Write | undefined {
    const previous = this.#scene.oracle.writes.findLast(old => !old.isEmpty && old.id < id && old.index === index - 1)
    return previous === undefined || this.#selects(previous) ? previous : this.#selectedBefore(previous)
  }
}

type Receive = (entry: Seen) => Promise<void> | undefined
type Way = (log: Reader, request: Request, live: boolean, receive: Receive) => Promise<void>

async function receiveLines(stream: Readable, receive: Receive): Promise<void> {
  for await (const bytes of stream)
    for (const [line] of String(bytes).matchAll(/\{"index".*/g)) await receive(JSON.parse(line))
}

const WAYS = {
  async entries(log, request, live, receive) {
    for await (const entry of live ? log.tail(request) : log.replay(request)) await receive(entry)
  },
  async chunks(log, request, live, receive) {
    for await (const chunk of (live ? log.tail(request) : log.replay(request)).chunks())
      for (const entry of chunk) await receive(entry)
  },
  async stream(log, request, live, receive) {
    for await (const entry of log.readable({ ...request, live })) await receive(entry)
  },
  ndjson: (log, request, live, receive) => receiveLines(log.readable({ ...request, live, as: 'ndjson' }), receive),
  sse: (log, request, live, receive) => receiveLines(log.readable({ ...request, live, as: 'sse' }), receive),
  observe: (log, request, live, receive) =>
    observe(log, { ...request, live, project: async entry => receive(entry) }).forEach(() => {}),
} satisfies Record<string, Way>

/** A full log and a truncation refuse writes, but never reads. */
function rethrowReadError(error: WalError): never {
  check(error.code !== 'WAL_NO_SPACE' && error.code !== 'WAL_BACKPRESSURE', `a read failed with ${error.code}`)
  throw error
}

/** A slow reader stops at its first entry until the sequel is over. */
function cursors(isSlow: boolean) {
  function read(way: Way, live: boolean, selection: Request = {}): Row<Reader> {
    const request: Request = { from: 'start', ...selection, ...(isSlow && { chunkMaxEntries: 2 }) }
    const row: Row<Reader> = async (scene, log) => {
      const delivery = new Delivery(scene, log, request)
      const committed = scene.shownBy(log)
      let hasEnded = false
      if (live) scene.atRest.push(() => hasEnded || delivery.assertCaughtUp())
      await way(log, request, live, entry => {
        delivery.add(entry)
        return isSlow ? scene.aftermath.promise : undefined
      })
        .catch(rethrowReadError)
        .finally(() => (hasEnded = true))

      delivery.assertHas(committed)
      if (!live) return
      check(scene.causes.has('WAL_CLOSED'), 'ended before close()')
      check(!scene.hasFailedBeforeClose(log), 'hid the failure of the log')
      delivery.assertCaughtUp()
    }
    return live ? waitsFor('close', row) : row
  }

  return {
    replay: read(WAYS.entries, false),
    'replay from an index': read(WAYS.chunks, false, { from: 3 }),
    'replay from a time': read(WAYS.entries, false, { from: { timestamp: 0 } }),
    'replay of a key': read(WAYS.entries, false, { key: 'a' }),
    'replay of a prefix': read(WAYS.entries, false, { keyPrefix: 'a' }),
    'replay in reverse': read(WAYS.entries, false, { reverse: true }),
    'replay of a key in reverse': read(WAYS.chunks, false, { key: 'a', reverse: true }),
    tail: read(WAYS.entries, true),
    'tail of a key': read(WAYS.entries, true, { key: 'a' }),
    'tail of a prefix': read(WAYS.chunks, true, { keyPrefix: 'a', from: 3 }),
    readable: read(WAYS.stream, true),
    'readable as NDJSON': read(WAYS.ndjson, true, { key: 'b' }),
    'readable as events': read(WAYS.sse, false, { key: 'a' }),
    observe: read(WAYS.observe, true),
  }
}

/** The entries 5, 6 and 8 are durable, so even a failed writer must return them. */
function getting(indexes: number[], call: (log: Reader) => Promise<Seen[]>): Row<Reader> {
  return async (scene, log) => {
    const entries = await call(log).catch((error: WalError) => {
      check(error.code !== 'WAL_FAILED' || scene.isClosing || log !== scene.wal, 'refused durable entries')
      return rethrowReadError(error)
    })
    check(entries.map(entry => see(scene, log, entry).index).join() === indexes.join(), 'got other entries')
  }
}

/** Checks a number that grows with each of `writes`. It must cover the durable ones, and vouches for the last that it covers. */
function counting(
  selects: (write: Write) => boolean,
  call: (log: Reader) => Promise<(writes: Write[]) => Write | undefined>,
): Row<Reader> {
  return async (scene, log) => {
    const committed = scene.shownBy(log).filter(selects)
    const newest = (await call(log).catch(rethrowReadError))(scene.accepted.filter(selects))
    if (scene.oracle.cuts.size > 0) return
    if (newest !== undefined) scene.oracle.claimStored(levelOf(scene, log), 'a lookup', [newest])
    const due = committed.filter(({ index }) => index <= log.committedIndex && index >= scene.wal.firstIndex)
    check((newest?.id ?? 0) >= (due.at(-1)?.id ?? 0), 'is out of date')
  }
}

const hasKeyA = ({ key }: Write) => key === 'a'
const hasProducer = ({ producer }: Write) => producer === 'source'
const atVersion = (version: number) => (writes: Write[]) => writes[version - 1]
const atSequence = (sequence?: bigint) => (writes: Write[]) => writes.find(({ id }) => id === Number(sequence))

function waiting(method: 'waitForCommit' | 'waitForDurable', ahead: number): Row<Reader> {
  return waitsFor('close', async (scene, log) => {
    const index = scene.newestEntry.index + ahead
    let hasEnded = false
    scene.atRest.push(() => check(hasEnded || log.committedIndex < index, `${method}() has missed its entry`))
    await log[method](index).finally(() => (hasEnded = true))
    check(log.committedIndex >= index, 'resolved before committedIndex had moved')
    scene.oracle.claimStored(levelOf(scene, log), `${method}()`, scene.shownBy(log, index))
  })
}

export const READS = {
  ...cursors(false),
  get: getting([5], async log => [await log.get(5)]),
  getSync: getting([8], async log => [log.getSync(8)]),
  getRange: getting([5, 6], log => log.getRange(5, 6)),
  getMany: getting([8, 5], log => log.getMany([8, 5])),
  async 'get of the newest entry'(scene, log) {
    const { index } = scene.newestEntry
    const isCommitted = index <= log.committedIndex
    try {
      see(scene, log, await log.get(index))
    } catch (error) {
      if ((isCommitted && !scene.hasFailed) || (error as WalError).code !== 'WAL_INDEX_OUT_OF_RANGE') throw error
    }
  },
  async entryId(scene, log) {
    const [next] = await log.replay({ from: { position: await log.entryId(7) }, limit: 1 }).toArray()
    check(next && see(scene, log, next).index === 8, 'does not lead to the next entry')
  },
  version: counting(hasKeyA, log => log.version('a').then(atVersion)),
  versions: counting(hasKeyA, async log => atVersion((await log.versions('a')).last)),
  lastSequence: counting(hasProducer, log => log.lastSequence('source').then(atSequence)),
  producers: counting(hasProducer, async log => atSequence((await log.producers())[1]?.sequence)),
  async keys({ oracle }, log) {
    const keys = await log.keys().toArray()
    check(!keys.includes('deleted') && (keys.includes('a') || oracle.keepsFrom > 8), `listed ${keys}`)
  },
  waitForCommit: waiting('waitForCommit', 0),
  'waitForCommit of a future entry': waiting('waitForCommit', 1),
  catchUp: waitsFor('close', async (scene, log) => {
    const { committedIndex } = scene.wal
    const isDue = () => scene.oracle.cuts.size === 0 && !scene.hasFailed
    try {
      await log.catchUp()
      check(log.committedIndex >= committedIndex || !isDue(), 'is still behind')
    } catch (error) {
      const mayTimeOut = scene.options.sync !== 'always' || scene.hasFailed
      if ((error as WalError).code !== 'WAL_TIMEOUT' || !mayTimeOut) throw error
    }
  }),
  segments: (_, log) => check(log.segments().at(-1)!.lastIndex >= log.committedIndex, 'lack committed entries'),
  stats: (_, log) => check(log.stats().pendingEntries === log.lastIndex - log.committedIndex, 'miscount the backlog'),
  consumers: (_, log) => check(!log.consumers().some(({ active }) => active), 'lists an active consumer'),
  health: (_, log) => check(log.status !== 'failed' || !health(log).ok, 'passes a failed log'),
  async verify({ disk, causes }, log) {
    const { ok, findings } = await log.verify()
    // A file that keeps giving EIO is damaged as far as verify() can tell.
    const isUnreadable = causes.has('WAL_IO') && findings.some(({ message }) => message.includes('(EIO)'))
    check(ok || disk.failures.length > 0 || isUnreadable, `found ${findings[0]?.message}`)
  },
} satisfies Rows<Reader>

/** Events and watermarks are claims too. */
function watch(scene: Scene, log: Reader): Reader {
  const claim = () => {
    scene.oracle.claimStored('durable', 'durableIndex', scene.shownBy(log, log.durableIndex))
    scene.oracle.claimStored(levelOf(scene, log), 'committedIndex', scene.shownBy(log))
  }
  for (const event of ['commit', 'rotate', 'truncate', 'pause', 'resume', 'fail', 'close'] as const)
    log.on(event, claim)
  // A background fsync moves `durableIndex` without an event.
  void scene.aftermath.promise.then(claim)
  return log
}

async function startCursors(scene: Scene, log: Reader): Promise<Reader> {
  startRows(scene, log, cursors(false))
  startRows(scene, log, cursors(true))
  await scene.disk.idle()
  return log
}

const FOLLOWER_READS = { ...READS, waitForDurable: waiting('waitForDurable', 0) }
const FOLLOWER_CLOSE = { close: scene => scene.closeFollower() } satisfies Rows<Reader>
export const FOLLOWER_ROWS = { ...FOLLOWER_READS, ...FOLLOWER_CLOSE }
const followWithCursors = (scene: Scene) => startCursors(scene, scene.follower!)

export const READER_CALLS: Calls[] = [
  together('new reads', scene => watch(scene, scene.wal), READS),
  together('reads in progress', scene => startCursors(scene, scene.wal), {}),
  ...[
    together('new reads of a follower', scene => watch(scene, scene.follower!), FOLLOWER_READS),
    together('reads in progress on a follower', followWithCursors, {}),
    together('follower.close', scene => scene.follower!, { ...cursors(false), ...FOLLOWER_CLOSE }),
  ].map(calls => ({ ...calls, hasFollower: true as const })),
]
