import type { IndexRun } from '../../common/backend/cursor.js'
import type { LogReader } from '../../common/backend/log.js'
import { WalError } from '../../common/errors.js'
import { isLostBefore } from '../../common/position.js'
import { type Deferred, deferred } from '../../util/waiters.js'
import type { StreamCall } from './appender.js'
import { IndexRuns } from './index-runs.js'

/**
 * The entries that transform() or appendTo() has appended and not read back yet. They hold the log's retention.
 *
 * A stream must read them without waiting for its next stage. Otherwise one stalled reader would fill the log for all
 * writers, and a next stage that writes to the same log would wait for itself.
 */
export class UnreadEntries {
  readonly #log: LogReader<unknown>
  readonly #indexes = new IndexRuns()
  readonly #releaseHold: (() => void) | undefined
  /** Set while a write that lacks space waits for this stream. */
  #caughtUp: Deferred<void> | undefined

  constructor(call: StreamCall, log: LogReader<unknown>) {
    this.#log = log
    this.#releaseHold = log.retention?.hold({
      name: call,
      kind: 'write-stream',
      heldFrom: () => this.first,
      flush: () => this.#waitUntilCaughtUp(),
    })
  }

  get first(): number | undefined {
    return this.#indexes.isEmpty ? undefined : this.#indexes.first
  }

  get firstRun(): IndexRun | undefined {
    return this.#indexes.firstRun
  }

  /** Whether an entry can be read now. */
  get hasCommitted(): boolean {
    return (this.first ?? Infinity) <= this.#log.committedIndex
  }

  add(firstIndex: number, lastIndex: number): void {
    this.#indexes.add(firstIndex, lastIndex)
  }

  /** Marks an entry as read. Returns false if it is from another writer. */
  take(index: number): boolean {
    const isOwn = this.#indexes.take(index)
    if (this.#caughtUp !== undefined && !this.hasCommitted) {
      this.#caughtUp.resolve()
      this.#caughtUp = undefined
      this.#log.retention?.holdAdvanced()
    }
    return isOwn
  }

  release(): void {
    this.#releaseHold?.()
    this.#caughtUp?.resolve()
  }

  #waitUntilCaughtUp(): Promise<void> | undefined {
    if (this.hasCommitted) this.#caughtUp ??= deferred()
    return this.#caughtUp?.promise
  }
}

/** Rewords the error for a deleted entry, which could be mistaken for a failed append. Returns other errors unchanged. */
export function readBackError(call: StreamCall, cause: unknown): unknown {
  if (!isLostBefore(cause)) return cause
  const { index, firstIndex, lastIndex } = cause
  const message = `Entry ${index} was stored, but retention or truncation deleted it before ${call} could emit it. Later entries may be stored too, so appending them again can cause duplicates. If you do not need the emitted entries, use writable().`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index: index!, firstIndex, lastIndex, cause })
}
