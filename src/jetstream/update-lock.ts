import type { StreamUpdateConfig } from '@nats-io/jetstream'
import { monotonic, sleep } from '../util/timers.js'
import { randomId } from './control.js'
import { isConsumerConflict, isPermissionDenied, isRejection, isRetryable } from './errors.js'
import type { LogStream } from './log-stream.js'
import { LOCK_LEASE_MS } from './settings.js'

/** `subjects` must differ from the current ones, because they show whether an unanswered update was applied. */
export type UpdateStream = (config: Partial<StreamUpdateConfig> & { subjects: string[] }) => Promise<void>

const LOCK_NAME = 'walrus-lock'
const RETRY_DELAY_MS = 100

/** Why the last release failed. The update had already been applied, so this is reported when it blocks the next one. */
const releaseErrors = new WeakMap<LogStream, unknown>()

/**
 * Runs a read-modify-write of the stream's configuration while no other writer does.
 *
 * JetStream has no conditional stream update, and a full account cannot store a lock in a message or a bucket. Creating
 * a consumer is conditional and takes no quota, so the lock is a consumer that is never read.
 *
 * @throws A retryable error if another writer holds the lock.
 */
export async function withUpdateLock<R>(
  stream: LogStream,
  signal: AbortSignal,
  run: (update: UpdateStream) => Promise<R>,
): Promise<R> {
  const { session, name } = stream
  const { consumers, streams } = session.manager
  // The second half of the lease is left for the delivery of the update.
  const usableUntil = monotonic() + LOCK_LEASE_MS / 2
  await acquire(stream, signal, usableUntil)
  releaseErrors.delete(stream)
  let isUpdatePending = false
  try {
    return await run(async config => {
      signal.throwIfAborted()
      if (monotonic() > usableUntil) throw new Error('The lock for the stream update has expired')
      await streams.update(name, config).catch(async error => {
        if (isRejection(error)) throw error
        const info = await stream.info().catch(() => undefined)
        isUpdatePending = info?.config.subjects.join() !== config.subjects.join()
        if (isUpdatePending) throw error
      })
    })
  } finally {
    // An unanswered update may still arrive, and an expired lock may belong to another writer.
    if (!isUpdatePending && monotonic() <= usableUntil)
      await consumers.delete(name, LOCK_NAME).catch(error => releaseErrors.set(stream, error))
  }
}

/**
 * Repeats an unanswered request unchanged, because it may have created the lock. That is common while a server is down:
 * the response has to wait for the election of the consumer's leader.
 */
async function acquire(stream: LogStream, signal: AbortSignal, deadline: number): Promise<void> {
  const { session, name } = stream
  const releaseError = releaseErrors.get(stream)
  const config = {
    // A durable consumer is replicated like its stream, so it also expires if a server is down.
    durable_name: LOCK_NAME,
    // The server treats an identical configuration as success.
    description: `Held by walrus-wal during a stream update (${randomId()})`,
    ack_policy: 'explicit',
    deliver_policy: 'new',
    mem_storage: true,
    inactive_threshold: LOCK_LEASE_MS * 1e6,
  } as const
  for (;;) {
    try {
      return void (await session.manager.consumers.add(name, config))
    } catch (error) {
      if (isConsumerConflict(error))
        throw isPermissionDenied(releaseError) ? releaseError : new Error(`The lock ${LOCK_NAME} was held`)
      if (!isRetryable(error) || monotonic() > deadline) throw error
    }
    await sleep(RETRY_DELAY_MS, undefined, { signal })
  }
}
