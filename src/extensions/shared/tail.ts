import type { CursorOptions, LogCursor } from '../../common/backend/cursor.js'
import { logClosed } from '../../common/errors.js'
import type { Chunk } from '../../common/types/reading.js'
import type { BaseCursor } from '../../engine/reading/base-cursor.js'
import type { FollowLog } from '../../file-backend/following/follower.js'
import { orUndefined, settled } from '../../util/promises.js'

/** Bounds the memory that a lagging tail keeps after close(). */
const MAX_CHUNKS_AHEAD = 256

type Read<T> = Promise<Chunk<T> | undefined>

/** A live cursor of the follower that ends as one of the writer does: after the last entry, if the log closes or fails. */
export class SharedTail<T> implements LogCursor<T> {
  readonly #cursor: BaseCursor<T>
  readonly #buffer: CursorOptions<T>['buffer']
  readonly #name: string
  readonly #to: number
  readonly #onClose: () => void
  /** Reads that readAhead() has started and next() has not returned, with the index at which each began. */
  readonly #ahead: { nextIndex: number; read: Read<T> }[] = []
  #lastRead: Read<T> | undefined
  /** Thrown in place of the end. */
  #failure: unknown
  /** Whether `#lastRead` was started by readAhead(). */
  #isReadingAhead = false
  #isClosed = false

  constructor(log: FollowLog<T>, options: CursorOptions<T>, onClose: () => void) {
    const { buffer } = options
    this.#buffer = buffer
    this.#cursor = log.cursor({
      ...options,
      buffer: buffer && {
        // The reader's buffer holds one chunk, so it gets those that are read ahead only from next().
        fill: chunk => this.#isReadingAhead || buffer.fill(chunk),
        drop: () => buffer.drop(),
      },
    }) as BaseCursor<T>
    this.#name = log.name
    this.#to = options.to ?? Infinity
    this.#onClose = onClose
  }

  get nextIndex(): number {
    return this.#ahead[0]?.nextIndex ?? this.#cursor.nextIndex
  }

  get keepsUp(): boolean | undefined {
    return this.#cursor.keepsUp
  }

  get caughtUp(): boolean {
    return this.#ahead.length === 0 && this.#cursor.caughtUp
  }

  get waitingAfter(): number | undefined {
    return this.#ahead.length === 0 ? this.#cursor.waitingAfter : undefined
  }

  async next(): Read<T> {
    const ahead = this.#isClosed ? undefined : this.#ahead.shift()
    const chunk = await (ahead?.read ?? this.#read(false))
    if (ahead !== undefined && chunk !== undefined) this.#buffer?.fill(chunk)
    if (chunk === undefined && this.#failure !== undefined && !this.#isClosed) throw this.#failure
    return chunk
  }

  close(reason?: unknown): void {
    this.#isClosed = true
    this.#cursor.close(reason)
    this.#onClose()
  }

  /** Ends the tail after entry `lastIndex`, with `failure` if there is one. */
  endAt(lastIndex: number, failure?: unknown): void {
    if (this.#to < Infinity) failure ??= logClosed(this.#name, `The reader had not reached entry ${this.#to}.`)
    if (lastIndex < this.#to) this.#failure ??= failure
    this.#cursor.stopAt(lastIndex)
  }

  /**
   * After endAt(), reads the next chunks into memory, where the next owner cannot delete them. Waiting for the reader could
   * deadlock, because it may be awaiting close(). If more are left, the cursor goes on as that of a closed writer does.
   */
  async readAhead(): Promise<void> {
    while (this.#ahead.length < MAX_CHUNKS_AHEAD) {
      const last = this.#lastRead
      if (last !== undefined && (await orUndefined(last)) === undefined) return
      if (last !== this.#lastRead) continue
      this.#ahead.push({ nextIndex: this.#cursor.nextIndex, read: this.#read(true) })
    }
    await settled(this.#lastRead!)
  }

  #read(isAhead: boolean): Read<T> {
    this.#isReadingAhead = isAhead
    this.#lastRead = this.#cursor.next()
    return this.#lastRead
  }
}
