import type { Writable } from 'node:stream'
import type { Log } from '../core/backend.js'
import { copyEntryOptions } from '../core/entry.js'
import { WalError } from '../core/errors.js'
import { sizes } from '../core/tuning.js'
import type { EntryInput, StreamInputOptions } from '../core/types.js'
import { checkOptions, oneOf, rules, show, wrongType } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import { whileAwaited } from '../util/keep-alive.js'
import { nextTurn } from '../util/timers.js'
import { abortError, destroyedError, settle } from './lifecycle.js'

type Callback = (error?: Error | null) => void

/**
 * The way in for streams: accepts chunks one by one and holds the callback back while the log is above its high-water mark, or
 * paused for want of space. So never more than the mark and one chunk are accepted and not committed.
 */
export class Intake<In> {
  readonly #log: Log<unknown, In>
  readonly #accept: (chunk: unknown) => void
  #chunksThisTurn = 0
  /** Ends the wait that is under way. */
  #endWait: ((error: Error | undefined) => void) | undefined

  constructor(log: Log<unknown, In>, accept: (chunk: unknown) => void) {
    this.#log = log
    this.#accept = accept
  }

  admit(chunk: unknown, callback: Callback): void {
    let accepted: boolean
    try {
      accepted = this.#hasAccepted(chunk)
    } catch (error) {
      callback(error as Error)
      return
    }
    if (accepted) this.#finish(callback)
    else this.#retryLater(() => this.admit(chunk, callback), callback)
  }

  admitAll(chunks: readonly { chunk: unknown }[], callback: Callback, first = 0): void {
    let next = first
    try {
      while (next < chunks.length && this.#hasAccepted(chunks[next]?.chunk)) next++
    } catch (error) {
      callback(error as Error)
      return
    }
    if (next === chunks.length) this.#finish(callback)
    else this.#retryLater(() => this.admitAll(chunks, callback, next), callback)
  }

  /** Whether a callback is being held back. */
  get isWaiting(): boolean {
    return this.#endWait !== undefined
  }

  /** The stream was destroyed: nothing more is accepted, a callback that is held back is called. */
  stop(error: Error | null): void {
    this.#endWait?.(error ?? undefined)
  }

  /** False when the log has no room now. */
  #hasAccepted(chunk: unknown): boolean {
    if (this.#log.writableNeedDrain) return false
    try {
      this.#accept(chunk)
      this.#chunksThisTurn++
      return true
    } catch (error) {
      if (error instanceof WalError && error.code === 'WAL_NO_SPACE') return false
      throw error
    }
  }

  #finish(callback: Callback): void {
    // All is accepted, whatever happens while waiting; what happens reaches the stream by other ways.
    if (this.#log.writableNeedDrain) this.#wait(this.#log.drained(), () => callback())
    else if (this.#chunksThisTurn < sizes.chunksPerTurn) callback()
    else this.#wait(nextTurn(), () => callback())
  }

  #retryLater(retry: () => void, callback: Callback): void {
    this.#wait(this.#log.drained(), (error, stopped) => {
      if (error || stopped) callback(error ?? destroyedError())
      else retry()
    })
  }

  #wait(event: Promise<void>, then: (error: Error | undefined, stopped: boolean) => void): void {
    this.#chunksThisTurn = 0
    let over = false
    const end = (error: Error | undefined, stopped: boolean) => {
      if (over) return
      over = true
      this.#endWait = undefined
      then(error, stopped)
    }
    this.#endWait = error => end(error, true)
    // A source that is held back is awaited by whoever pipes it.
    settle(whileAwaited(event), error => end(error, false))
  }
}

/**
 * What `write()` answers. A stream counts its own buffer only, and would ask for more while the callback is held back of an entry
 * that the log has accepted already.
 */
export function answerWrite(stream: Writable, more: boolean, isHolding: boolean): boolean {
  if (!isHolding) return more
  ;(stream as unknown as { _writableState: { needDrain: boolean } })._writableState.needDrain = true
  return false
}

const inputRules = { input: oneOf('data', 'entry'), signal: rules.signal, highWaterMark: rules.count }

/** Destroys a stream when the signal aborts, as `stream.addAbortSignal` does; returns a function that ends it. */
export function destroyOnAbort(stream: Writable, signal: AbortSignal | undefined): () => void {
  if (signal?.aborted) stream.destroy(abortError(signal.reason))
  else if (signal) return onAbort(signal, reason => stream.destroy(abortError(reason)))
  return () => undefined
}

/** How a chunk becomes an entry of the log; `call` is for messages. */
export function acceptorOf<In>(
  call: string,
  log: Log<unknown, In>,
  options: StreamInputOptions,
): (chunk: unknown) => number {
  checkOptions(call, options, inputRules)
  if (options.input !== 'entry') return chunk => log.accept(chunk as In)
  return chunk => {
    if (typeof chunk !== 'object' || chunk === null) {
      throw wrongType(
        `With input: 'entry' a chunk of ${call} is { data, term?, timestamp?, headers? }, got ${show(chunk)}`,
      )
    }
    const entry = chunk as EntryInput<In>
    return log.accept(entry.data, copyEntryOptions(entry))
  }
}
