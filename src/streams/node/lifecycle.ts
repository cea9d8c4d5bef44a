import type { Duplex, Readable, Writable } from 'node:stream'
import type { Log } from '../../common/backend/log.js'
import { settledIndex } from '../../common/capabilities.js'
import { interruptedByTruncation, logClosed, type WalError } from '../../common/errors.js'
import { isClosing, isFinished } from '../../common/status.js'
import { wrongType } from '../../common/validate.js'
import { onAbort } from '../../util/abort.js'
import { nextTick } from '../../util/timers.js'
import { finished } from './node-stream.js'
import { abortError, failPromptly, namedError } from './pipeline-failure.js'

export type Callback = (error?: Error | null) => void

/** The error for a stream or iterator that was still open when its log closed. */
export function closedError(name: string): WalError {
  return logClosed(name, 'The stream or iterator was interrupted before it finished.')
}

/** Like `log.onEnd()`, but also reports a tail truncation that removes entries. Either one ends a write stream. */
export function onInterruption(log: Log<unknown, never>, listener: (error: WalError | undefined) => void): () => void {
  const offEnd = log.onEnd(listener)
  const offTruncation = log.onTailTruncation((keptIndex, range) => {
    if (range.hasRemovedEntries) listener(interruptedByTruncation('a write stream', keptIndex, range.previousLastIndex))
  })
  return () => {
    offEnd()
    offTruncation()
  }
}

/**
 * Returns the options that make a new write stream fail in the next tick, before any write, if `signal` has already aborted.
 * It must not be destroyed at once: pipeline() would then throw without listening for its error, which crashes the process.
 */
export function failIfAborted(signal: AbortSignal | undefined): { construct?(callback: (error: Error) => void): void } {
  return signal?.aborted ? { construct: callback => callback(abortError(signal.reason)) } : {}
}

/**
 * Like `stream.addAbortSignal()`, for a signal that aborts later. Returns a function that unsubscribes.
 *
 * The abort is emitted as an error, at once. Without an error, a wait for 'drain' or 'finish' would never end. With a
 * later one, an aborted upload behind pumpify would succeed with nothing stored.
 */
export function destroyOnAbort(stream: Writable, signal: AbortSignal | undefined): () => void {
  if (signal === undefined || signal.aborted) return () => undefined
  return onAbort(signal, reason => failPromptly(stream, abortError(reason)))
}

/** Node's error for a write to a destroyed stream. */
export function destroyedError(): Error {
  return namedError('Error', 'ERR_STREAM_DESTROYED', 'Cannot call write after a stream was destroyed')
}

/**
 * Implements `await using` as Node's streams do; readable-stream lacks it. Destroys the stream and waits for it to
 * close.
 */
export function disposeStream(stream: Readable | Writable | Duplex, isDone: boolean): Promise<void> {
  const error = isDone || stream.destroyed ? undefined : abortError(undefined)
  stream.destroy(error)
  return new Promise((resolve, reject) => {
    finished(stream, failure => (failure && failure !== error ? reject(failure) : resolve()))
  })
}

/**
 * Like disposeStream(), but first waits for a stream that was ended, whose queued chunks would otherwise be dropped.
 * `isDone` is called after that wait.
 */
export async function disposeWriteStream(stream: Writable, isDone = () => stream.writableFinished): Promise<void> {
  // After a failed write, end() has no effect. Its error comes a tick later, and disposeStream() then reports it.
  if ((stream.writableEnded || stream.errored) && !stream.writableFinished && !stream.destroyed) {
    await new Promise(resolve => stream.once('finish', resolve).once('error', resolve).once('close', resolve))
  }
  return disposeStream(stream, isDone())
}

/**
 * Waits until entries up to `lastIndex` are as durable as the sync policy makes them. A concurrent close() is not an
 * error if it synced those entries.
 */
export async function waitForSettled(log: Log<unknown, never>, lastIndex: number): Promise<void> {
  try {
    await log.settled()
  } catch (error) {
    if ((error as WalError).code !== 'WAL_CLOSED') throw error
    if (isClosing(log) && !isFinished(log)) await new Promise<void>(resolve => log.events.once('close', resolve))
    if (settledIndex(log) < lastIndex) throw error
  }
}

/**
 * Passes the outcome of a promise to a callback on the next tick. If the callback throws, the result is an uncaught
 * exception, as with any stream, instead of an unhandled rejection.
 */
export function settle(promise: Promise<void>, callback: (error?: Error) => void): void {
  promise.then(
    () => nextTick(callback),
    error => nextTick(callback, error),
  )
}

/** Destroys `source` if it is piped into a byte stream. The error of the first write() would come late, and name no remedy. */
export function rejectByteStream(source: Readable, target: NodeJS.WritableStream, remedy?: string): void {
  const { writableObjectMode } = target as { writableObjectMode?: boolean }
  if (writableObjectMode !== false) return
  const what = 'Cannot pipe entry objects into a byte stream'
  source.destroy(wrongType(`${what}. Serialize them first${remedy === undefined ? '' : `, or ${remedy}`}.`))
}
