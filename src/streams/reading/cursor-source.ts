import type { CursorOptions, LogCursor } from '../../common/backend/cursor.js'
import type { LogReader } from '../../common/backend/log.js'
import type { WalError } from '../../common/errors.js'
import type { History } from '../../common/history.js'
import { isWorking } from '../../common/status.js'
import type { Chunk } from '../../common/types/reading.js'
import { awaitedLater } from '../../util/promises.js'
import { EMPTY_CHUNK } from './chunk-buffer.js'

export interface SourceOptions<T> extends CursorOptions<T> {
  /** Replaces `from`. The read continues after this position. */
  position?: string | undefined
}

/** What iterators and streams need of a log. */
export interface CursorSource<T> extends Pick<LogReader<T>, 'name' | 'encoding' | 'onEnd'> {
  cursor(options: SourceOptions<T>): LogCursor<T>
}

export function cursorSource<T>(log: LogReader<T>, cursor: CursorSource<T>['cursor']): CursorSource<T> {
  return { name: log.name, encoding: log.encoding, onEnd: listener => log.onEnd(listener), cursor }
}

/** Opens a cursor at once, unless the log must catch up to tell whether it has the position. */
export function openCursor<T>(log: LogReader<T>, history: History, options: SourceOptions<T>): LogCursor<T> {
  const { position, live, to } = options
  const open = () => log.cursor(resolvePosition(history, options))
  if (position === undefined || !history.isUnseen(position)) return open()

  const endsAtClose = live && to === undefined && isWorking(log)
  const closed = new AbortController()
  const cursor: LogCursor<T> = new DeferredCursor({
    expectedStart: history.parse(position).index + 1,
    ready: history.catchUpTo(position, closed.signal).catch((error: WalError) => {
      if (endsAtClose && error.code === 'WAL_CLOSED') cursor.close()
      else throw error
    }),
    open,
    onClose: () => closed.abort(),
  })
  return cursor
}

/** Turns a position into an index. The cursor must open in the same tick, so that it notices any later truncation. */
export function resolvePosition<T>(history: History, options: SourceOptions<T>): CursorOptions<T> {
  const { position } = options
  if (position === undefined) return options
  return { ...options, from: history.resolve(position).index + 1, isResuming: true }
}

interface DeferredConfig<T, R> {
  /** `nextIndex` until the cursor is open. */
  expectedStart: number
  ready: Promise<R>
  open(result: R): LogCursor<T>
  /** The first read also waits for this. */
  beforeFirstRead?: () => Promise<unknown>
  /** Stops the work behind `ready`. */
  onClose?: () => void
}

/** A cursor that opens once `ready` has resolved. Its first read reports a failure to open. */
export class DeferredCursor<T, R> implements LogCursor<T> {
  readonly #config: DeferredConfig<T, R>
  readonly #opening: Promise<void>
  #cursor: LogCursor<T> | undefined
  #hasStarted = false
  #closed: { reason: unknown } | undefined
  #wake: (() => void) | undefined

  constructor(config: DeferredConfig<T, R>) {
    this.#config = config
    this.#opening = config.ready.then(result => {
      if (this.#closed === undefined) this.#cursor = config.open(result)
    })
    awaitedLater(this.#opening)
  }

  get nextIndex(): number {
    return this.#cursor?.nextIndex ?? this.#config.expectedStart
  }

  get keepsUp(): boolean | undefined {
    return this.#cursor?.keepsUp
  }

  get caughtUp(): boolean {
    return this.#cursor?.caughtUp ?? false
  }

  next(): Promise<Chunk<T> | undefined> {
    return this.#hasStarted && this.#cursor !== undefined ? this.#cursor.next() : this.#open()
  }

  close(reason?: unknown): void {
    this.#closed ??= { reason }
    this.#cursor?.close(reason)
    this.#wake?.()
    this.#config.onClose?.()
  }

  /** Resolves with an empty chunk, so that the reader sees the real `nextIndex` before its first read. */
  async #open(): Promise<Chunk<T> | undefined> {
    if (this.#closed === undefined)
      await new Promise<void>((resolve, reject) => {
        this.#wake = resolve
        Promise.all([this.#opening, this.#config.beforeFirstRead?.()]).then(() => resolve(), reject)
      })
    this.#hasStarted = true
    if (this.#closed?.reason !== undefined) throw this.#closed.reason
    return this.#closed === undefined ? EMPTY_CHUNK : undefined
  }
}
