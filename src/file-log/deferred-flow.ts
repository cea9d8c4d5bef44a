/*
 * A trigger such as `fromEvent(source, 'data')` starts its stream when the log subscribes. The records that arrive between
 * openWal() and pipeline() would be lost, and behind another stage no write stream could tell.
 *
 * Node.js and RxJS have no public way to find the stream behind an Observable, so deferFlowing() intercepts resume() for
 * one synchronous call. The only way without that is to subscribe at the first append. But the log would then miss the
 * first record's event and the timers of an idle period, and a SIGHUP before that append would end the process.
 */
import type { Readable } from 'node:stream'
import { wrongType } from '../core/validate.js'
import { builtin } from '../util/builtins.js'
import { nextTurn } from '../util/timers.js'

const ALREADY_READ =
  "The trigger of a log's rotation has already consumed data of this stream, because nothing else was reading it when the log committed. Call the stream's pause() before openWal(). If later readers do not need its earlier data, call its resume() there instead."

/** Another log's trigger may join a stream late, because it stores none of the data. */
let isSubscribing = false

/** Runs `subscribe`, and returns the streams that its 'data' listeners would have started. */
export function deferFlowing<Result>(subscribe: () => Result): { result: Result; streams: Readable[] } {
  const { prototype } = builtin('stream').Readable
  const { resume } = prototype
  const streams = new Set<Readable>()
  function deferredResume(this: Readable): Readable {
    if (this.readableFlowing !== null) return resume.call(this)
    streams.add(this)
    return this
  }

  // Reflect.set() does not throw if the application has frozen the prototype.
  Reflect.set(prototype, 'resume', deferredResume)
  isSubscribing = true
  try {
    return { result: subscribe(), streams: [...streams] }
  } finally {
    isSubscribing = false
    Reflect.set(prototype, 'resume', resume)
  }
}

/**
 * A stream that nobody reads although the log has new entries seems to serve only the trigger, and must flow for it to
 * fire. If a reader comes after all and has missed data, it is refused. Returns a function that cancels both.
 */
export function startIfUnread(stream: Readable, onceCommitted: (listener: () => void) => () => void): () => void {
  let isCancelled = false
  let hasLostData = false

  // It throws, because destroy() would have no effect on a stream that has ended.
  function checkReader(event: string | symbol): void {
    if (isSubscribing || (event !== 'data' && event !== 'readable')) return
    if (hasLostData) throw wrongType(ALREADY_READ)
    stream.off('newListener', checkReader)
  }

  async function start(): Promise<void> {
    // A pipeline that directly follows an awaited append comes first.
    await nextTurn()
    if (isCancelled || stream.readableFlowing !== null) return
    stream.once('data', () => (hasLostData = true))
    stream.on('newListener', checkReader).resume()
  }

  const stopWaiting = onceCommitted(() => void start())
  return () => {
    isCancelled = true
    stopWaiting()
    stream.off('newListener', checkReader)
  }
}
