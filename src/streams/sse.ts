import type { Readable as NodeReadable } from 'node:stream'
import type { CursorOptions, LogCursor } from '../common/backend/cursor.js'
import type { LogReader, ReadableLog } from '../common/backend/log.js'
import { refusePromise } from '../common/callbacks.js'
import { WalError } from '../common/errors.js'
import type { History } from '../common/history.js'
import { findLatest } from '../common/keys.js'
import { formatPosition, type Position, positionAt } from '../common/position.js'
import type { Entry } from '../common/types/entries.js'
import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { keepAliveUntil } from '../util/keep-alive.js'
import { awaitedLater, withClosing } from '../util/promises.js'
import { nextTick } from '../util/timers.js'
import { disposeStream } from './node/lifecycle.js'
import { Readable } from './node/node-stream.js'
import { abortError } from './node/pipeline-failure.js'
import { destroyWhenAbandoned } from './readable.js'
import { decodedEntry, entryLine, lineCursor, runOf } from './reading/entry-line.js'
import { type FeedScope, hasTicket, issueTicket, LAST_ID_SUFFIX, parseEventId } from './reading/event-id.js'
import type { ReadableRequest } from './reading/read-options.js'

/** The HTML standard (9.2.7, "Authoring notes") suggests this interval against proxies that drop idle connections. */
const KEEP_ALIVE_MS = 15_000

/** A chunk is pushed whole, and its events can be several times its size. A client that never reads holds two. */
const CHUNK_MAX_BYTES = 65_536

interface FeedSource<T> {
  log: ReadableLog<T>
  history: History
  clock: Clock
  /** A shared log is read only after this resolves, with the options that its cursor must use. */
  barrier?: (options: CursorOptions<T>) => Promise<CursorOptions<T>>
  /** Replaces `log.cursor()`. */
  open?: (options: CursorOptions<T>) => LogCursor<T>
}

/** Creates the stream returned by readable({ as: 'sse' }). A position that cannot be used fails the first read. */
export function eventStream<T>(source: FeedSource<T>, request: ReadableRequest<T>): NodeReadable {
  return destroyWhenAbandoned(new EventStream(source, request))
}

/**
 * Invariant: an id is pushed only after every selected entry up to its position. Chunks are pushed whole, so a
 * truncation of an entry that the cursor has delivered destroys the stream before that index gets another epoch.
 */
class EventStream<T> extends Readable {
  readonly #source: FeedSource<T>
  readonly #request: ReadableRequest<T>
  readonly #destroyed = new AbortController()
  #cursor: LogCursor<T> | undefined
  /** Set until the first read. */
  #opening: Promise<void> | undefined
  /** Where a client that has received everything pushed so far resumes. */
  #position: Position | undefined
  /** Set once the entry that `until` matches has been pushed, by this stream or by the one that the client resumes. */
  #isComplete: boolean
  /** Set when the first id is made. */
  #ticket: string | undefined
  #isReading = false
  #cancelTimer: (() => void) | undefined
  #unsubscribe: (() => void) | undefined

  constructor(source: FeedSource<T>, request: ReadableRequest<T>) {
    super({ highWaterMark: request.highWaterMark })
    this.#source = source
    this.#request = request
    const id = parseEventId(request.lastEventId) ?? request.cursor.position
    this.#isComplete = request.until !== undefined && String(request.lastEventId).endsWith(LAST_ID_SUFFIX)
    const { signal } = request
    if (signal?.aborted) {
      this.destroy(abortError(signal.reason))
      return
    }
    this.#opening = this.#open(id)
    awaitedLater(this.#opening)
    if (signal) this.#unsubscribe = onAbort(signal, reason => this.destroy(abortError(reason)))
  }

  override _read(): void {
    // Pushing a keep-alive triggers another call while the cursor is still being read.
    if (this.#isReading) return
    this.#isReading = true
    const opening = this.#opening
    this.#opening = undefined
    const text = opening ? opening.then(() => this.#start()) : this.#nextEvents()
    // Leave the promise chain, so that a throwing listener causes an uncaught exception, as with any stream.
    text.then(
      events => nextTick(() => this.#deliver(events)),
      error => nextTick(() => this.destroy(error)),
    )
  }

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    this.#stopKeepAlives()
    this.#unsubscribe?.()
    this.#destroyed.abort()
    this.#cursor?.close()
    callback(error)
  }

  override [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.readableEnded)
  }

  #deliver(events: string | null): void {
    this.#isReading = false
    if (this.destroyed) return
    // A stream whose buffer is full does not notice that the log closes, so its timer would never end.
    if (!this.push(events) && !this.#isReading) this.#stopKeepAlives()
  }

  /** Synchronous unless a follower has to catch up, so that `from: 'end'` refers to the time of the call. */
  async #open(id: string | undefined): Promise<void> {
    const { log, history, barrier, open = options => log.cursor(options) } = this.#source
    const { cursor, until } = this.#request
    // An id replaces `from`, which must then not be validated.
    let options: CursorOptions<T> = id === undefined ? cursor : { ...cursor, from: undefined }
    if (barrier) options = await barrier(options)
    if (this.destroyed) return
    const idSuffixOf = (firstIndex: number, lastIndex: number) => this.#commonIdSuffix(firstIndex, lastIndex)
    const lines = { keepsValues: until !== undefined, idSuffixOf }
    options = { ...lineCursor(log.encoding, options, lines), onLost: error => this.destroy(error) }
    if (id !== undefined) {
      if (history.isUnseen(id)) await history.catchUpTo(id, this.#destroyed.signal)
      if (this.destroyed) return

      const resumeAfter = history.resolve(id)
      // The client can edit the id. Moving it forward instead of failing would skip entries silently.
      const isFromClient = id !== cursor.position
      if (isFromClient && (await this.#precedesStart(id, resumeAfter.index))) throw earlyPosition(log.name, resumeAfter)
      if (this.destroyed || this.#isComplete) return
      // A truncation can have come during that search.
      this.#position = history.resolve(id)
      options.from = resumeAfter.index + 1
      options.isResuming = true
      if (isFromClient) delete options.fromVersion
    }
    const { chunkMaxBytes = CHUNK_MAX_BYTES } = options
    this.#cursor = open({
      ...options,
      chunkMaxBytes,
      isFeed: true,
      ignoresEmpty: true,
      failsIfErased: true,
      mergeCommits: () => true,
    })
    // Without an id, a client that reconnects before its first event would start at a later end.
    if (id === undefined && cursor.from === 'end')
      this.#position = positionAt(this.#cursor.nextIndex - 1, history.epochs)
    if (options.key !== undefined && (id !== undefined || options.from === undefined))
      await assertKeyHistory(log, options)
  }

  /** Whether a client that resumes after `index` would get an entry from before the start of the feed. */
  async #precedesStart(id: string, index: number): Promise<boolean> {
    const { log, history } = this.#source
    const { cursor } = this.#request
    const from = cursor.position === undefined ? cursor.from : history.parse(cursor.position).index + 1
    if (typeof from === 'number' && index + 1 < from) return true
    if (from === 'end' && index < log.committedIndex && !hasTicket(this.#scope, id, index)) return true
    if (typeof from === 'object' && (await precedesTime(log, from, index))) return true
    return (cursor.fromVersion ?? 1) > 1 && precedesFromVersion(log, cursor, index)
  }

  get #scope(): FeedScope {
    const { key, keyPrefix } = this.#request.cursor
    return { logId: this.#source.history.logId, key, keyPrefix }
  }

  /** Every feed with a `from` issues tickets, because a server may pass its start to new clients, and 'end' to the others. */
  #idOf(position: Position): string {
    const { cursor } = this.#request
    this.#ticket ??= (cursor.from ?? cursor.position) === undefined ? '' : issueTicket(this.#scope, position.index)
    return formatPosition(position) + this.#ticket
  }

  /** What follows the index in the ids of these entries. Undefined unless they have one epoch. */
  #commonIdSuffix(firstIndex: number, lastIndex: number): string | undefined {
    const { epochs } = this.#source.history
    const first = positionAt(firstIndex, epochs)
    if (first.epochCounter !== positionAt(lastIndex, epochs).epochCounter) return undefined
    return this.#idOf(first).slice(String(firstIndex).length)
  }

  /** Starts the keep-alives and returns the opening event, or null if the client has everything already. */
  #start(): string | null {
    if (this.#isComplete) return null
    if (!this.destroyed) this.#scheduleKeepAlive()
    return this.#positionEvent('ready')
  }

  #scheduleKeepAlive(): void {
    this.#cancelTimer = this.#source.clock.setTimer(() => this.#keepAlive(), KEEP_ALIVE_MS)
  }

  #stopKeepAlives(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
  }

  #keepAlive(): void {
    this.#scheduleKeepAlive()
    // A client that has not taken the previous output is not idle.
    if (this.readableLength > 0) return
    const { log, history } = this.#source
    const index = this.#cursor!.waitingAfter
    if (index !== undefined && index <= log.committedIndex) this.#position = positionAt(index, history.epochs)
    this.push(this.#positionEvent('keep-alive'))
  }

  /**
   * The position is a named event, which `onmessage` does not receive. The standard also allows an id without data, but
   * the npm clients eventsource 3 and 4 and eventsource-client 1.2 ignore that. Its id can come first, because it stands
   * only for entries that the client already has.
   */
  #positionEvent(comment: string): string {
    // Java's SseEventSource and fetch-event-source deliver a lone comment as an unnamed event. The data is needed too:
    // without it, .NET's SseParser gives the name to the next entry.
    const id = this.#position === undefined ? '' : `id: ${this.#idOf(this.#position)}\n`
    return `: ${comment}\n${id}event: position\ndata: {}\n\n`
  }

  /** Resolves with null at the end. */
  async #nextEvents(): Promise<string | null> {
    while (!this.#isComplete) {
      if (this.#cancelTimer === undefined && !this.destroyed) this.#scheduleKeepAlive()
      const chunk = await keepAliveUntil(this.#cursor!.next(), this.#request.ref)
      if (chunk === undefined) return null

      const events = this.#eventsOf(chunk)
      this.#position = positionAt(chunk.lastIndex, this.#source.history.epochs)
      if (events !== '') return events
    }
    return null
  }

  #eventsOf(entries: readonly Entry<T>[]): string {
    const { epochs } = this.#source.history
    const { until } = this.#request
    let events = ''
    for (const entry of entries) {
      const run = runOf(entry)
      if (run !== undefined) {
        events += run.text
        continue
      }
      const isLast = refusePromise('until', until?.(decodedEntry(entry)))
      const id = this.#idOf(positionAt(entry.index, epochs)) + (isLast ? LAST_ID_SUFFIX : '')
      // The id is last, because some clients resume after an id even if the rest of its event never arrives.
      events += `data: ${entryLine(entry)}id: ${id}\n\n`
      if (isLast) {
        // A keep-alive would replace the client's last id with one that lacks the suffix.
        this.#stopKeepAlives()
        this.#isComplete = true
        break
      }
    }
    return events
  }
}

/** Whether the entry after `index` is older than the time in `from`. */
async function precedesTime<T>(log: ReadableLog<T>, from: CursorOptions<T>['from'], index: number): Promise<boolean> {
  if (index >= log.committedIndex || index + 1 < log.firstIndex) return false
  const probe = log.cursor({ from, to: index + 1, live: false, raw: true, withErased: true, chunkMaxEntries: 1 })
  return (await withClosing(probe, () => probe.next())) === undefined
}

/** Whether the key's next entry after `index`, stored or yet to come, has a version below `fromVersion`. */
async function precedesFromVersion<T>(log: ReadableLog<T>, options: CursorOptions<T>, index: number): Promise<boolean> {
  const { keyIndex } = log
  const key = options.key!
  const versionAt = (lastIndex: number) => findLatest(keyIndex, key, { firstIndex: log.firstIndex, lastIndex }).version
  const findNextVersion = () => {
    const { firstIndex, committedIndex: lastIndex } = log
    const range = { firstIndex: Math.max(firstIndex, index + 1), lastIndex }
    const [next] = range.firstIndex > lastIndex ? [] : keyIndex.page(key, { ...range, fromVersion: 0, limit: 1 })
    if (next !== undefined) return versionAt(next)
    const latest = versionAt(lastIndex)
    return latest > 0 ? latest + 1 : undefined
  }

  let version = await keyIndex.query(findNextVersion)
  if (version === undefined) {
    // The caller may know entries that are not committed yet, or that this follower has not seen.
    await (log.follower?.reachWriter() ?? log.committed(log.lastIndex))
    version = await keyIndex.query(findNextVersion)
  }
  // If retention has removed all entries of a quiet key, there is nothing left to hide, and its client may continue.
  return version === undefined ? log.firstIndex === 1 : version < options.fromVersion!
}

/**
 * A key cursor finds deleted or truncated versions only when it reads, and a tail's read can wait indefinitely. If the
 * stream failed after its opening event, an EventSource would reconnect with the same id forever.
 */
async function assertKeyHistory<T>(log: LogReader<T>, options: CursorOptions<T>): Promise<void> {
  const { filter, filterMetadata, decode, onLost, ...range } = options
  const probe = log.cursor({ ...range, live: false, raw: true, chunkMaxEntries: 1 })
  try {
    await probe.next()
  } catch (error) {
    // The stream's own cursor reports other errors, and ends normally if the log has closed.
    const code = (error as WalError | undefined)?.code
    if (code === 'WAL_TRUNCATED' || code === 'WAL_INDEX_OUT_OF_RANGE') throw error
  } finally {
    probe.close()
  }
}

function earlyPosition(name: string, position: Position): WalError {
  const message = `Event id ${formatPosition(position)} is before the start of this stream of ${name} (option 'from' or 'fromVersion'). The client must discard its state and start without an id. If that start is not meant as a limit, pass it only to clients without an id.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index: position.index })
}
