import type { Duplex, Readable, Writable } from 'node:stream'
import type { Log } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import { logClosed } from '../core/errors.js'
import { nextTick } from '../util/timers.js'
import { finished } from './node-stream.js'

/** For a stream or an iterator that was still open when its log was closed. */
export function closedError(name: string): WalError {
  return logClosed(name, 'This reader or writer had not ended.')
}

/** Node's error for a stream that an AbortSignal destroyed. */
export function abortError(reason: unknown): Error {
  return namedError('AbortError', 'ABORT_ERR', 'The operation was aborted', { cause: reason })
}

/** Node's error for a chunk that a destroyed stream no longer takes. */
export function destroyedError(): Error {
  return namedError('Error', 'ERR_STREAM_DESTROYED', 'Cannot call write after a stream was destroyed')
}

/**
 * What `await using` does with a stream, as Node's own do (readable-stream's have no such method): destroys it unless it is done,
 * and waits until it is closed.
 */
export function disposeStream(stream: Readable | Writable | Duplex, isDone: boolean): Promise<void> {
  const error = isDone || stream.destroyed ? undefined : abortError(undefined)
  stream.destroy(error)
  return new Promise((resolve, reject) => {
    finished(stream, failure => (failure && failure !== error ? reject(failure) : resolve()))
  })
}

/**
 * Waits until what a stream was given, up to that index, is as durable as the log makes it by itself. A log that closes stores what it has
 * accepted: that is enough.
 */
export async function settledUpTo(log: Log<unknown, never>, lastIndex: number): Promise<void> {
  try {
    await log.settled()
  } catch (error) {
    if ((error as WalError).code !== 'WAL_CLOSED') throw error
    if (log.status === 'closing') await new Promise<void>(resolve => log.events.once('close', resolve))
    if ((log.settledIndex ?? log.durableIndex) < lastIndex) throw error
  }
}

/**
 * Calls back with the outcome of a promise, in a tick of its own: what the callback throws (it may be a user's) is then an
 * uncaught exception, as with any stream, not the rejection of a promise that nobody has.
 */
export function settle(promise: Promise<void>, callback: (error?: Error) => void): void {
  promise.then(
    () => nextTick(callback),
    error => nextTick(callback, error),
  )
}

function namedError(name: string, code: string, message: string, options?: ErrorOptions): Error {
  return Object.assign(new Error(message, options), { name, code })
}
