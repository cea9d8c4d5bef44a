import type { StreamUpdateConfig } from '@nats-io/jetstream'
import { monotonic } from '../util/timers.js'
import { randomId } from './control.js'
import { isConsumerConflict, isRejection } from './errors.js'
import type { LogStream } from './log-stream.js'

export type UpdateStream = (config: Partial<StreamUpdateConfig>) => Promise<void>

const LOCK_NAME = 'walrus-lock'
/** The server deletes the lock after this time. Its holder uses only the first half, leaving the rest for delivery. */
const LEASE_MS = 20_000

/**
 * Runs a read-modify-write of the stream's configuration while no other writer does.
 *
 * JetStream has no conditional stream update, and a full account cannot store a lock in a message or a bucket. Creating
 * a consumer is conditional and takes no quota, so the lock is a consumer that is never read.
 *
 * @throws A retryable error if another writer holds the lock.
 */
export async function withUpdateLock<R>(
  { session, name }: LogStream,
  signal: AbortSignal,
  run: (update: UpdateStream) => Promise<R>,
): Promise<R> {
  const { consumers, streams } = session.manager
  const usableUntil = monotonic() + LEASE_MS / 2
  try {
    await consumers.add(name, {
      // A durable consumer is replicated like its stream, so it also expires if a server is down.
      durable_name: LOCK_NAME,
      // The server treats an identical configuration as success.
      description: `Held by walrus-wal during a stream update (${randomId()})`,
      ack_policy: 'explicit',
      deliver_policy: 'new',
      mem_storage: true,
      inactive_threshold: LEASE_MS * 1e6,
    })
  } catch (error) {
    throw isConsumerConflict(error) ? new Error('Another writer is updating the stream') : error
  }
  let isUpdatePending = false
  try {
    return await run(async config => {
      signal.throwIfAborted()
      if (monotonic() > usableUntil) throw new Error('The lock for the stream update has expired')
      await streams.update(name, config).catch(error => {
        isUpdatePending = !isRejection(error)
        throw error
      })
    })
  } finally {
    // An unanswered update may still arrive, and an expired lock may belong to another writer.
    if (!isUpdatePending && monotonic() <= usableUntil) await consumers.delete(name, LOCK_NAME).catch(() => undefined)
  }
}
