/* Makes pipeline() reject where it would overlook a failure. lines() imports this, so it must not import the log or its timers. */

import type { Writable } from 'node:stream'
import { builtin } from '../../util/builtins.js'

/**
 * Destroys a stream, and emits the error as soon as the calling code has returned. destroy() alone waits for the next tick
 * or for pending commits, and a pipeline can resolve first: if its source ends with `{ end: false }`, or if it reacts to
 * the same signal with a bare reject().
 */
export function failPromptly(stream: Writable, error: Error): void {
  if (stream.destroyed) return
  const emit = () => isAwaited(stream) && emitErrorOnce(stream, error)
  // Which of these runs first depends on the caller.
  builtin('process').nextTick(emit)
  queueMicrotask(emit)
  stream.destroy(error)
}

/** Emits the error of a destroyed stream early. The stream then emits only 'close'. */
function emitErrorOnce(stream: Writable, error: Error): void {
  const state: { errorEmitted: boolean } = Reflect.get(stream, '_writableState')
  if (state.errorEmitted) return
  state.errorEmitted = true
  stream.emit('error', error)
}

type OnDestroyed = (error?: Error | null) => void

/**
 * Keeps pipeline() and finished() from reporting success for a write stream that is destroyed before 'finish'. Returns the
 * callback for _destroy(). A stream that nobody watches gets no new error, because that would crash the process.
 */
export function failUnfinished(stream: Writable, error: Error | null, callback: OnDestroyed): OnDestroyed {
  failPipelineAtOnce(stream, error)

  // After end(), both take a close without an error for the finish.
  if (!stream.writableEnded || !isAwaited(stream)) return callback
  return cause => callback(cause ?? namedError('Error', 'ERR_STREAM_PREMATURE_CLOSE', 'Premature close'))
}

/**
 * If a source fails with a falsy reason, as after a bare reject(), pipeline() destroys its streams with
 * ERR_STREAM_DESTROYED and then reports success. Only an error that is emitted during that call still reaches it, so
 * _destroy() calls this.
 */
export function failPipelineAtOnce(stream: Writable, error: NodeJS.ErrnoException | null): void {
  // A source can fail with this code too, as after a write to a destroyed socket. That error takes the usual way.
  if (error?.code !== 'ERR_STREAM_DESTROYED' || !/call pipe/.test(error.message) || !isAwaited(stream)) return

  try {
    emitErrorOnce(stream, failedWithoutReason(error))
  } catch (unhandled) {
    // The listener of pipe() throws if it is the only one. destroy() would swallow that, and skip the stream's cleanup.
    // So the error comes again at the usual time, by which the caller may have added a listener.
    builtin('process').nextTick(() => stream.emit('error', unhandled))
  }
}

/** For the _destroy() of a stream that defers a write until its output is read. Neither it nor later writes would call back. */
export function failPendingWrite(stream: Writable): void {
  const state: { writecb: OnDestroyed | null; onwrite(): void } = Reflect.get(stream, '_writableState')
  const callback = state.writecb
  if (callback === null) return
  // An error for onwrite() would become that of the stream.
  const error = stream.errored ?? namedError('Error', 'ERR_STREAM_DESTROYED', 'The stream was destroyed')
  state.writecb = callback.bind(undefined, error)
  builtin('process').nextTick(() => state.writecb && state.onwrite())
}

function isAwaited(stream: Writable): boolean {
  return !stream.writableFinished && stream.listenerCount('error') > 0
}

export function namedError(name: string, code: string, message: string, options?: ErrorOptions): Error {
  return Object.assign(new Error(message, options), { name, code })
}

/** Node's error for a stream that an AbortSignal destroyed. */
export function abortError(reason: unknown): Error {
  return namedError('AbortError', 'ABORT_ERR', 'The operation was aborted', { cause: reason })
}

function failedWithoutReason(cause: Error): Error {
  const message =
    'A source or stage of the pipeline failed without a reason, as with a bare reject() or abort(), so the input is incomplete. Fail with an Error to see the cause.'
  return namedError('Error', 'ERR_STREAM_DESTROYED', message, { cause })
}
