import type { Readable } from 'node:stream'
import { builtin } from '../util/builtins.js'

interface Deferred<Result> {
  readonly result: Result
  /** Resumes the streams that nobody has read or paused since. Undefined if `subscribe` has touched none. */
  readonly startFlowing: (() => void) | undefined
}

/**
 * Runs `subscribe`, but keeps its 'data' listeners from starting a stream. A trigger such as `fromEvent(source, 'data')`
 * would otherwise consume the records that arrive between openWal() and pipeline().
 *
 * An Observable does not reveal its stream, so resume() is replaced for the duration of this synchronous call. Subscribing
 * at the first append needs no such step, but an idle log would then miss a timer, and a SIGHUP would end the process.
 */
export function deferFlowing<Result>(subscribe: () => Result): Deferred<Result> {
  const { prototype } = builtin('stream').Readable
  const { resume } = prototype
  const streams = new Set<Readable>()
  function deferredResume(this: Readable): Readable {
    if (this.readableFlowing !== null) return resume.call(this)
    streams.add(this)
    return this
  }
  function startFlowing(): void {
    for (const stream of streams) if (stream.readableFlowing === null) stream.resume()
  }

  // Reflect.set() does not throw if the application has frozen the prototype.
  Reflect.set(prototype, 'resume', deferredResume)
  try {
    const result = subscribe()
    return { result, startFlowing: streams.size > 0 ? startFlowing : undefined }
  } finally {
    Reflect.set(prototype, 'resume', resume)
  }
}
