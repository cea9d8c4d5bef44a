/*
 * Mends the operators of readable-stream. They are built on async generators, which finish their pending read before they
 * notice an abort or a destroy(). On a quiet stream, that read never ends.
 */
import type { Duplex, Readable } from 'node:stream'
import { abortable, onAbort } from '../../util/abort.js'
import { bestEffort } from '../../util/promises.js'
import { abortError, failPendingWrite } from './pipeline-failure.js'

export type Operator = (this: Readable, ...args: unknown[]) => Readable
type Stage = (input: AsyncIterable<unknown>, options: { signal: AbortSignal }) => unknown

/** What compose() needs of readable-stream. */
export interface Composing {
  readonly Duplex: { from(stage: (input: AsyncIterable<unknown>) => unknown): Duplex }
  compose(source: Readable, stage: unknown): Duplex
  finished(stream: unknown, callback: (error?: Error | null) => void): void
}

/** An operator checks its signal only between two values, so a pending read must fail in `source`. */
export function failOnAbort(source: Readable, signal: AbortSignal): void {
  if (source.destroyed) return
  // The derived stream reports the error when it is read. Until then, `source` has no listener.
  const fail = (reason: unknown) => source.once('error', () => undefined).destroy(abortError(reason))
  if (signal.aborted) fail(signal.reason)
  else source.once('close', onAbort(signal, fail))
}

/**
 * Replaces compose(), so that its result is destroyed like that of map(): with the caller's error or with none. That of
 * readable-stream never finishes its destroy() behind a generator. Node's own turns a plain destroy() into an AbortError,
 * and hangs too in Node.js 20.
 */
export function composeWith(streams: Composing): Operator {
  return function (stage, options) {
    const destroyAfterOutput = () => (hasOutput ? stages.once('end', () => stages.destroy()) : stages.destroy())
    const duplex: unknown =
      typeof stage === 'function' ? interruptible(stage as Stage, streams, destroyAfterOutput) : stage
    const stages = streams.compose(this, duplex)
    const { _destroy: destroyStages, readable: hasOutput } = stages
    const first = this as Duplex
    const last = Object(duplex).readable instanceof ReadableStream ? Object(duplex).readable : duplex
    const destroyAtOnce: Duplex['_destroy'] = (error, callback) => {
      failPendingWrite(stages)
      destroyStages.call(stages, error, () => undefined)
      last.destroy?.(error)
      // finished() takes a close after end() for a success, even if a stage has not processed all of its input.
      const isCutOff = hasOutput
        ? stages.writableEnded && first.writableFinished === false
        : last.writableFinished === false
      callback(error ?? (isCutOff && stages.listenerCount('error') > 0 ? abortError(undefined) : null))
    }
    stages._destroy = destroyAtOnce

    // The original stops watching the last stage once that has all of its input, and its _final() ignores an error.
    streams.finished(last, error => error && stages.destroy(error))
    const waitForLast: Duplex['_final'] = callback => {
      first.end()
      streams.finished(last, callback)
    }
    stages._final = waitForLast
    // The input can also bypass the result, as in source.pipe(lines()).compose(stage).
    this.once('finish', () => stages.end())
    // The source may have ended while the stage still works.
    const { signal } = Object(options)
    if (signal) failOnAbort(stages, signal)
    return stages
  }
}

/**
 * Returns a stream whose destroy() aborts the signal of `stage` and fails its read, so that its `finally` blocks run.
 * If `stage` returns before the end of its input, that stream never finishes, so this calls `onEarlyReturn`.
 */
function interruptible(stage: Stage, streams: Composing, onEarlyReturn: () => void): Duplex {
  const destroyed = new AbortController()
  const { signal } = destroyed
  let hasReadAll = false
  async function* untilAborted(input: AsyncIterator<unknown>): AsyncGenerator<unknown> {
    // While this waiter stays, those of the reads need not add and remove an event listener each.
    onAbort(signal, () => undefined)
    while (!hasReadAll) {
      const { value, done } = await abortable(input.next(), signal, abortError)
      if (done) hasReadAll = true
      else yield value
    }
  }

  const onReturn = () => hasReadAll || onEarlyReturn()
  const duplex = streams.Duplex.from(input => {
    const output = stage(untilAborted(input[Symbol.asyncIterator]()), { signal })
    if (output instanceof Promise) void bestEffort(output.then(onReturn))
    return output
  })
  return callBefore(duplex.once('end', onReturn), '_destroy', () => destroyed.abort())
}

export function callBefore<T extends object>(target: T, method: keyof T, before: () => void): T {
  const original = target[method] as (...args: unknown[]) => unknown
  const wrapped = (...args: unknown[]) => {
    before()
    return original.apply(target, args)
  }
  return Object.defineProperty(target, method, { value: wrapped, writable: true, configurable: true })
}
