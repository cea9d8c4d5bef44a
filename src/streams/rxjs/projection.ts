import { Observable } from 'rxjs'
import type { Chunk, ConsumerOptions, RunOptions, WalReader } from '../../core/types.js'
import { onAbort } from '../../util/abort.js'

/** How far a projection has come. */
export interface ProjectionProgress {
  /** Index of the last entry processed; 0 for none. */
  checkpointIndex: number
  /** Entries committed and not yet processed. */
  lagEntries: number
}

/** Options of the consumer and of its run. */
export interface ProjectionOptions<T> extends ConsumerOptions<T>, RunOptions<T> {}

/** What was unsubscribed from and finishes what it has in hand, by log and name. Who unsubscribes is given no promise to wait for. */
const finishing = new WeakMap<object, Map<string, Promise<unknown>>>()

function finishingOf(wal: object): Map<string, Promise<unknown>> {
  const known = finishing.get(wal) ?? new Map<string, Promise<unknown>>()
  finishing.set(wal, known)
  return known
}

/**
 * Runs a named consumer while it is subscribed to. Emits how far it has come whenever that is stored, at most once per
 * `checkpointIntervalMs`; completes when the log is closed, and errors as `WalConsumer.run` rejects. Unsubscribing lets the handler
 * in hand finish and stores its position; whoever subscribes meanwhile, with `repeat` or `switchMap` perhaps, goes on behind it.
 */
export function projection<T>(
  wal: WalReader<T>,
  name: string,
  handler: (entries: Chunk<T>, context: { signal: AbortSignal }) => unknown,
  options: ProjectionOptions<T> = {},
): Observable<ProjectionProgress> {
  const { signal, chunkMaxEntries, chunkMaxBytes, onError, retry, deadLetter, concurrency, key, ref, ...consuming } =
    options
  const limits = { chunkMaxEntries, chunkMaxBytes, concurrency, key, ref }
  const running = withoutUndefined({ ...limits, onError, retry, deadLetter })
  return new Observable(subscriber => {
    const consumer = wal.consumer(name, consuming)
    const stop = new AbortController()
    const place = `${consuming.directory ?? ''}/${name}`
    const others = finishingOf(wal)
    const former = others.get(place)
    if (signal?.aborted) stop.abort(signal.reason)
    else if (signal) subscriber.add(onAbort(signal, reason => stop.abort(reason)))
    let told = -1
    const tell = () => {
      const { checkpointIndex, lagEntries } = consumer
      told = checkpointIndex
      subscriber.next({ checkpointIndex, lagEntries })
    }
    consumer.on('checkpoint', tell)
    const run = async () => {
      try {
        await former
        await consumer.run(handler, { ...running, signal: stop.signal })
      } finally {
        await consumer.close()
      }
      if (consumer.checkpointIndex > Math.max(told, 0)) tell()
    }
    const ended = run().then(
      () => subscriber.complete(),
      error => subscriber.error(error),
    )
    subscriber.add(() => {
      stop.abort()
      others.set(place, ended)
    })
  })
}

function withoutUndefined<T extends object>(options: T): { [Key in keyof T]?: NonNullable<T[Key]> } {
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) as never
}
