import type { LogCursor, LogReader } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import type { Chunk, Cursor, Entry } from '../core/types.js'
import { onAbort } from '../util/abort.js'
import { holdProcess, releaseProcess } from '../util/keep-alive.js'
import { closedError } from './ending.js'
import type { ReadRequest } from './read-options.js'

/**
 * Iterates a log's entries, or its chunks. The position is fixed at the call; that it is out of range, or that the log is
 * closed, is told by the first `next()`, as everything else that goes wrong.
 */
export function iterate<T>(log: LogReader<T>, request: ReadRequest<T>): Cursor<T> {
  return new EntryCursor(log, request)
}

/**
 * Closes what an iterator had open that was dropped without `return()`: nobody else can, after `(await wal.replay(42).next()).value`.
 */
const dropped = /* @__PURE__ */ new FinalizationRegistry<() => void>(close => close())

const done = { value: undefined, done: true } as const
const nothing: Chunk<never> = Object.freeze(Object.assign([], { firstIndex: 0, lastIndex: 0 }))

/**
 * Written by hand because an async generator takes a third longer: as long as a chunk lasts, an entry costs a result object
 * and a promise that is resolved already.
 */
class EntryCursor<T> implements Cursor<T> {
  /** Undefined when it could not be opened, `#failure` says why. */
  readonly #cursor: LogCursor<T> | undefined
  /** What the next read rejects with; it is told once. */
  #failure: { readonly error: unknown } | undefined
  /** Closes it, and leaves log and signal. */
  #release: () => void = () => undefined
  #ended = false
  /** How it is being read; the other way is then a TypeError. */
  #mode: 'entries' | 'chunks' | undefined

  /** Somebody loops over it. */
  #isIterated = false
  #chunk: Chunk<T> = nothing
  /** Place in `#chunk` of the entry that is handed out next. */
  #position = 0
  /** Place in `#chunk` where handing out stops: its length, or `#position` once the cursor was closed or aborted. */
  #limit = 0
  /** Where the chunk starts that is being read, or was when the reading ended. */
  #readingFrom: number | undefined

  /** The chunk that is on its way holds entries that were removed; the cursor reads on from before it. */
  #dropNext = false

  readonly #ref: boolean
  readonly #isReverse: boolean

  /** Calls that have not settled; as long as there is one, the next waits for its turn. */
  #waiting = 0
  #lastCall: Promise<void> = Promise.resolve()

  constructor(log: LogReader<T>, request: ReadRequest<T>) {
    this.#ref = request.ref
    this.#isReverse = request.cursor.reverse === true
    try {
      request.signal?.throwIfAborted()
      const { opened, close } = EntryCursor.#open(new WeakRef(this), log, request)
      this.#cursor = opened
      this.#release = close
      dropped.register(this, close)
    } catch (error) {
      this.#failure = { error }
    }
  }

  /** Log and signal know the iterator by this reference alone, so that one that was dropped can go. */
  static #open<T>(iterator: WeakRef<EntryCursor<T>>, log: LogReader<T>, { cursor, signal }: ReadRequest<T>) {
    const ask = <R>(question: (held: EntryCursor<T>) => R): R | undefined => {
      const held = iterator.deref()
      return held && question(held)
    }
    const opened = log.cursor({
      ...cursor,
      mayShare: () => ask(held => held.#mode === 'chunks') ?? false,
      onTakenBack: (kept, next) => ask(held => held.#takenBack(kept, next)) ?? 0,
    })
    const leaves = [signal && onAbort(signal, reason => ask(held => held.#abort(reason)))]
    if (!cursor.live) leaves.push(log.onEnd(error => ask(held => held.#logEnded(error, log.name))))
    const close = () => {
      for (const leave of leaves) leave?.()
      opened.close()
    }
    return { opened, close }
  }

  get nextIndex(): number {
    if (this.#position === this.#chunk.length) return this.#readingFrom ?? this.#cursor?.nextIndex ?? 0
    const last = this.#chunk[this.#position - 1]
    if (this.#isReverse) return last === undefined ? this.#chunk.lastIndex : last.index - 1
    return last === undefined ? this.#chunk.firstIndex : last.index + 1
  }

  get caughtUp(): boolean {
    return this.#cursor?.caughtUp ?? false
  }

  next(): Promise<IteratorResult<Entry<T>, void>> {
    if (this.#position < this.#limit && this.#waiting === 0) {
      return Promise.resolve({ value: this.#chunk[this.#position++] as Entry<T>, done: false })
    }
    if (this.#mode === 'chunks') return Promise.reject(this.#inUse())
    this.#mode = 'entries'
    return this.#inTurn(this.#nextEntry)
  }

  chunks(): AsyncIterableIterator<Chunk<T>, void, undefined> {
    if (this.#mode !== undefined) throw this.#inUse()
    this.#mode = 'chunks'
    return new CursorChunks(
      () => this.#inTurn(this.#nextChunk),
      () => this.#close(),
    )
  }

  /** Does not wait for its turn: it is what ends a `next()` that waits for entries to come. */
  return(): Promise<IteratorResult<Entry<T>, void>> {
    this.#close()
    return Promise.resolve(done)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#close()
  }

  /** Two loops over one cursor would get a part each, in silence. */
  [Symbol.asyncIterator](): this {
    if (this.#isIterated) throw iteratedTwice('cursor')
    this.#isIterated = true
    return this
  }

  readonly #nextEntry = (): Promise<IteratorResult<Entry<T>, void>> =>
    this.#position < this.#limit ? Promise.resolve(this.#entryInHand()) : this.#load(this.#entryInHand)

  readonly #nextChunk = (): Promise<IteratorResult<Chunk<T>, void>> => this.#load(this.#chunkInHand)

  readonly #entryInHand = (): IteratorResult<Entry<T>, void> => ({
    value: this.#chunk[this.#position++] as Entry<T>,
    done: false,
  })

  readonly #chunkInHand = (): IteratorResult<Chunk<T>, void> => {
    this.#position = this.#limit
    return { value: this.#chunk, done: false }
  }

  /**
   * Reads the next chunk that has entries, and hands out what `handOut` takes of it. In a loop, not in a chain of promises: a filter may
   * leave nothing of a million chunks in a row.
   */
  async #load<R>(handOut: () => IteratorResult<R, void>): Promise<IteratorResult<R, void>> {
    for (;;) {
      if (this.#failure !== undefined && !this.#ended) throw this.#fail(this.#failure.error)
      if (this.#ended || this.#cursor === undefined) return done
      this.#readingFrom = this.#cursor.nextIndex
      let chunk: Chunk<T> | undefined
      if (this.#ref) holdProcess()
      try {
        chunk = await this.#cursor.next()
      } catch (error) {
        throw this.#fail(error)
      } finally {
        if (this.#ref) releaseProcess()
      }
      const isStale = this.#dropNext
      this.#dropNext = false
      if (chunk === undefined) this.#close()
      else if (!isStale && chunk.length > 0 && this.#take(chunk)) return handOut()
    }
  }

  #fail(error: unknown): unknown {
    this.#close()
    return error
  }

  /** False when the cursor was closed or aborted while the chunk was on its way. */
  #take(chunk: Chunk<T>): boolean {
    if (this.#ended || this.#failure) return false
    this.#chunk = chunk
    this.#position = 0
    this.#limit = chunk.length
    this.#readingFrom = undefined
    return true
  }

  #inTurn<R>(step: () => Promise<R>): Promise<R> {
    const turn = this.#waiting++ === 0 ? step() : this.#lastCall.then(step)
    this.#lastCall = turn.then(this.#settled, this.#settled)
    return turn
  }

  readonly #settled = () => {
    this.#waiting--
  }

  #abort(reason: unknown): void {
    this.#failure = { error: reason }
    this.#limit = this.#position
    this.#cursor?.close(reason)
  }

  /** A bounded one that ends has handed out everything: one that the log's closing stops midway fails. */
  #logEnded(error: WalError | undefined, name: string): void {
    if (error === undefined && this.#position < this.#limit) this.#abort(closedError(name))
  }

  /** Entries above `kept` were removed: of the chunk in hand they are dropped. Returns the last index that was or will be handed out. */
  #takenBack(kept: number, next: number): number {
    if (this.#isReverse) return this.#dropRest()
    const handedOut = this.nextIndex - 1
    if (this.#readingFrom !== undefined) {
      this.#dropNext ||= next > this.#readingFrom
      return handedOut
    }
    let limit = this.#position
    while (limit < this.#limit && (this.#chunk[limit]?.index ?? 0) <= kept) limit++
    this.#limit = limit
    return Math.max(handedOut, Math.min(this.#chunk.lastIndex, kept))
  }

  /** The next read is the one that fails. */
  #dropRest(): number {
    this.#limit = this.#position
    return 0
  }

  #close(): void {
    this.#ended = true
    this.#limit = this.#position
    this.#release()
  }

  #inUse(): TypeError {
    return new TypeError(`This cursor already hands out ${this.#mode}; a cursor is read once, in one way.`)
  }
}

class CursorChunks<T> implements AsyncIterableIterator<Chunk<T>, void, undefined> {
  readonly #next: () => Promise<IteratorResult<Chunk<T>, void>>
  readonly #close: () => void
  #isIterated = false

  constructor(next: () => Promise<IteratorResult<Chunk<T>, void>>, close: () => void) {
    this.#next = next
    this.#close = close
  }

  next(): Promise<IteratorResult<Chunk<T>, void>> {
    return this.#next()
  }

  return(): Promise<IteratorResult<Chunk<T>, void>> {
    this.#close()
    return Promise.resolve(done)
  }

  [Symbol.asyncIterator](): this {
    if (this.#isIterated) throw iteratedTwice('iterator of chunks')
    this.#isIterated = true
    return this
  }
}

function iteratedTwice(what: string): TypeError {
  return new TypeError(
    `This ${what} is iterated already, or was; it is read once, in one loop. Call replay(), tail() or chunks() anew for another one.`,
  )
}
