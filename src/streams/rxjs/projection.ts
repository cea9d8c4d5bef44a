import { Observable } from 'rxjs'
import type { Chunk, ConsumerOptions, RunOptions, WalReader } from '../../core/types.js'
import { onAbort } from '../../util/abort.js'

/** The value emitted by `projection()`. */
export interface ProjectionProgress {
  /** Index of the last processed entry, or 0. */
  checkpointIndex: number
  /** Number of committed entries that are not processed yet. */
  lagEntries: number
}

/** The options of `wal.consumer()` and `consumer.run()`. */
export interface ProjectionOptions<T> extends ConsumerOptions<T>, RunOptions<T> {}

/** Runs that are stopping, by log and consumer. unsubscribe() cannot be awaited, so the next subscriber waits here. */
const stoppingRuns = new WeakMap<object, Map<string, Promise<unknown>>>()

function getStoppingRuns(wal: object): Map<string, Promise<unknown>> {
  const runs = stoppingRuns.get(wal) ?? new Map<string, Promise<unknown>>()
  stoppingRuns.set(wal, runs)
  return runs
}

/**
 * Runs a named consumer while subscribed and emits its progress each time a checkpoint is stored. Completes when the
 * log closes, and errors if `WalConsumer.run()` rejects.
 *
 * Unsubscribing aborts the handler's signal. A new subscription, for example from `repeat` or `switchMap`, waits for
 * the previous handler call to settle and resumes from the checkpoint.
 */
export function projection<T>(
  wal: WalReader<T>,
  name: string,
  handler: (entries: Chunk<T>, context: { signal: AbortSignal }) => unknown,
  options: ProjectionOptions<T> = {},
): Observable<ProjectionProgress> {
  const {
    signal,
    chunkMaxEntries,
    chunkMaxBytes,
    onError,
    retry,
    deadLetter,
    concurrency,
    key,
    ref,
    ...consumerOptions
  } = options
  const limits = { chunkMaxEntries, chunkMaxBytes, concurrency, key, ref }
  const runOptions = withoutUndefined({ ...limits, onError, retry, deadLetter })
  return new Observable(subscriber => {
    const consumer = wal.consumer(name, consumerOptions)
    const stop = new AbortController()
    const consumerId = `${consumerOptions.directory ?? ''}/${name}`
    const stopping = getStoppingRuns(wal)
    const previous = stopping.get(consumerId)
    if (signal?.aborted) stop.abort(signal.reason)
    else if (signal) subscriber.add(onAbort(signal, reason => stop.abort(reason)))
    let lastEmitted = -1
    const emitProgress = () => {
      const { checkpointIndex, lagEntries } = consumer
      lastEmitted = checkpointIndex
      subscriber.next({ checkpointIndex, lagEntries })
    }
    consumer.on('checkpoint', emitProgress)
    const run = async () => {
      try {
        await previous
        await consumer.run(handler, { ...runOptions, signal: stop.signal })
      } finally {
        await consumer.close()
      }
      if (consumer.checkpointIndex > Math.max(lastEmitted, 0)) emitProgress()
    }
    const ended = run().then(
      () => subscriber.complete(),
      error => subscriber.error(error),
    )
    subscriber.add(() => {
      stop.abort()
      stopping.set(consumerId, ended)
    })
  })
}

function withoutUndefined<T extends object>(options: T): { [Key in keyof T]?: NonNullable<T[Key]> } {
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) as never
}
