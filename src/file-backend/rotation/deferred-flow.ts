/*
 * A trigger such as `fromEvent(source, 'data')` or `from(source)` starts its stream when the log subscribes. The records that
 * arrive between openWal() and pipeline() would be lost, and behind another stage no write stream could tell.
 *
 * Node.js and RxJS have no public way to find the stream behind a trigger. But Node's streams and every copy of
 * readable-stream add their listeners through EventEmitter, so deferFlowing() intercepts its on() for one synchronous call.
 * The only way without that is to subscribe at the first append. But the log would then miss the first record's event and
 * the timers of an idle period, and a SIGHUP before that append would end the process.
 */
import { EventEmitter } from 'node:events'
import type { Readable } from 'node:stream'
import { wrongType } from '../../common/validate.js'
import { nextTurn } from '../../util/timers.js'

const ALREADY_READ =
  "The trigger of a log's rotation has already consumed data of this stream, because nothing else was reading it when the log committed or appendTo() was subscribed. Call the stream's pause() before openWal(). If later readers do not need its earlier data, call its resume() there instead."
const ITERATED =
  "The trigger of a log's rotation iterates over this stream, as from(stream) and for await do, so another reader would miss data. To rotate at a record, pass 'rotateAfter' or 'rotateBy' to the write stream instead."

type OnceInUse = (listener: () => void) => () => void

/** A trigger may join a stream late, because it stores none of the data. */
let isTrigger = false

/** Runs code of a trigger. */
export function asTrigger<Result>(run: () => Result): Result {
  const wasTrigger = isTrigger
  isTrigger = true
  try {
    return run()
  } finally {
    isTrigger = wasTrigger
  }
}

/** Runs `subscribe`, and keeps it from taking data that a later reader needs. `stop` ends that protection. */
export function deferFlowing<Result>(subscribe: () => Result, onceInUse: OnceInUse): { result: Result; stop(): void } {
  const { prototype } = EventEmitter
  const { on } = prototype
  const deferred = new Set<Readable>()
  const iterated = new Map<Readable, () => void>()

  function observedOn(this: Readable, event: string | symbol, listener: () => void): Readable {
    // A stream calls its resume() right after this. An own property hides that method.
    if (event === 'data' && this.readableFlowing === null && !Object.hasOwn(this, 'resume')) {
      Object.defineProperty(this, 'resume', { value: () => this, configurable: true, writable: true })
      deferred.add(this)
    }
    if (event === 'readable' && this.readableFlowing !== undefined && !iterated.has(this))
      iterated.set(this, guardIterated(this, on))
    return on.call(this, event, listener) as Readable
  }

  Reflect.set(prototype, 'on', observedOn)
  try {
    const result = asTrigger(subscribe)
    const stops = [...iterated.values(), ...[...deferred].map(stream => startIfUnread(stream, onceInUse))]
    const stop = () => {
      for (const stopOne of stops) stopOne()
    }
    return { result, stop }
  } finally {
    Reflect.set(prototype, 'on', on)
    for (const stream of deferred) Reflect.deleteProperty(stream, 'resume')
  }
}

/**
 * An iterator pulls the data by itself, so it cannot be deferred. A 'data' listener sees all that it pulls from then on, but
 * a second iterator would get only a share. `on` is that of EventEmitter, which does not start the stream.
 */
function guardIterated(stream: Readable, on: EventEmitter['on']): () => void {
  let hasLostData = false
  function noteLoss(): void {
    hasLostData = true
    stream.off('data', noteLoss)
  }
  function checkReader(event: string | symbol): void {
    if (!isTrigger && (event === 'readable' || (event === 'data' && hasLostData))) throw wrongType(ITERATED)
  }

  on.call(stream, 'data', noteLoss)
  on.call(stream, 'newListener', checkReader)
  return () => stream.off('data', noteLoss).off('newListener', checkReader)
}

/**
 * A stream that nobody reads although the log has new entries seems to serve only the trigger, and must flow for it to
 * fire. After a subscription to appendTo(), it may be the source too: behind share(), a second subscriber adds no listener,
 * so the first commit would wait for the stream, and the stream for that commit.
 *
 * If a reader comes after all and has missed data, it is refused. Returns a function that cancels the start and that check.
 */
function startIfUnread(stream: Readable, onceInUse: OnceInUse): () => void {
  let isCancelled = false
  let hasLostData = false

  // It throws, because destroy() would have no effect on a stream that has ended.
  function checkReader(event: string | symbol): void {
    if (isTrigger || (event !== 'data' && event !== 'readable')) return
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

  const stopWaiting = onceInUse(() => void start())
  return () => {
    isCancelled = true
    stopWaiting()
    stream.off('newListener', checkReader)
  }
}
