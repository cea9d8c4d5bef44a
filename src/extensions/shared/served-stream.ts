import { WalError } from '../../common/errors.js'
import type { ProducerLease } from '../../common/keys.js'
import { waitForRoom } from '../../streams/writing/wait-for-room.js'
import { awaitedLater } from '../../util/promises.js'
import { type Accepted, acceptBatch, acceptNumbered, acceptPlain, type OwnedLog } from './accept.js'
import type { Acknowledgement, WireBatch, WireNumbered } from './protocol.js'

/** A WireChunk with its payloads. */
export type ReceivedChunk =
  | Buffer
  | { readonly numbered: WireNumbered; readonly payload: Buffer }
  | { readonly batch: WireBatch; readonly data: readonly Buffer[] }

export interface ReceivedRun {
  readonly chunks: readonly ReceivedChunk[]
  readonly waits: boolean
  acknowledge(acknowledgement: Acknowledgement): void
}

/** A run that is not completely admitted. */
interface Admission {
  readonly run: ReceivedRun
  /** The position of the first chunk that is not admitted. */
  next: number
  readonly end: (outcome: Promise<void>) => void
}

/**
 * The owner's side of one write stream of a client. Each chunk is admitted on its own, under the same conditions as that
 * of a local stream, so a run can be stored in part.
 *
 * Invariants:
 * - The stored chunks are a prefix of the stream. After one is rejected, all later ones are.
 * - Chunks are answered in order. So the first error that the client gets concerns its first unacknowledged chunk.
 */
export class ServedStream {
  readonly #log: OwnedLog
  readonly #leases = new Map<string, ProducerLease>()
  /** Oldest first. Only the first can be admitted in part. */
  readonly #held: Admission[] = []
  /** Settles once the chunks that were admitted or rejected so far are answered. */
  #answered: Promise<void> = Promise.resolve()
  /** Set once a chunk was rejected, or the stream was interrupted or released. */
  #rejection: Promise<never> | undefined

  constructor(log: OwnedLog) {
    this.#log = log
  }

  lease(producer: string): ProducerLease {
    const lease = this.#leases.get(producer) ?? this.#log.writer.conditions.lease(producer)
    this.#leases.set(producer, lease)
    return lease
  }

  /** Admits the chunks synchronously, unless they have to wait. Resolves once all are acknowledged. */
  append(run: ReceivedRun): Promise<void> {
    return new Promise(end => {
      if (this.#held.push({ run, next: 0, end }) === 1) this.#admitHeld()
    })
  }

  /** Rejects all chunks that are not admitted yet. */
  interrupt(error: unknown): void {
    this.#rejection ??= handled(Promise.reject(error))
  }

  release(): void {
    for (const lease of this.#leases.values()) lease.release()
    // A held chunk must not be stored later, when another stream may have resumed its producer.
    this.interrupt(new WalError('WAL_NO_SPACE', 'The stream ended while the log was full.'))
    this.#admitHeld()
  }

  #admitHeld(): void {
    for (let admission = this.#held[0]; admission !== undefined; admission = this.#held[0]) {
      this.#admit(admission)
      if (admission.next < admission.run.chunks.length) {
        const rejection = this.#rejection
        if (rejection === undefined) break
        this.#answered = this.#answered.then(() => rejection)
      }
      admission.end(this.#answered)
      this.#held.shift()
    }
    const retry = () => this.#admitHeld()
    if (this.#held.length > 0) waitForRoom(this.#log.writer).then(retry, retry)
  }

  /** Stops at a chunk that is rejected or must wait. Adjacent chunks of one commit share an acknowledgement. */
  #admit(admission: Admission): void {
    const { chunks, waits } = admission.run
    let group: { acknowledgement: Acknowledgement; committed: Accepted['committed'] } | undefined
    while (admission.next < chunks.length && !(waits && this.#mustWait)) {
      const accepted = this.#accept(chunks[admission.next]!)
      if (accepted === undefined) return
      admission.next++

      const { range, committed } = accepted
      const isAdjacent = group?.acknowledgement.lastIndex === range.firstIndex - 1
      if (group === undefined || group.committed !== committed || !isAdjacent) {
        group = { acknowledgement: { chunks: 0, firstIndex: range.firstIndex, lastIndex: 0 }, committed }
        this.#acknowledgeAfter(committed, admission.run, group.acknowledgement)
      }
      group.acknowledgement.chunks++
      group.acknowledgement.lastIndex = range.lastIndex
    }
  }

  /** A closed or failed log rejects the chunk instead. */
  get #mustWait(): boolean {
    const log = this.#log
    return log.status === 'paused' || (log.status === 'open' && log.writer.backlog.needsDrain)
  }

  /** Returns undefined if the chunk is rejected. */
  #accept(chunk: ReceivedChunk): Accepted | undefined {
    if (this.#rejection !== undefined) return undefined
    try {
      if ('numbered' in chunk)
        return acceptNumbered(this.#log, chunk.numbered, chunk.payload, this.#leases.get(chunk.numbered[1]))
      if (!('batch' in chunk)) return acceptPlain(this.#log, chunk)
      const { batch, data } = chunk
      return acceptBatch(this.#log, batch, data, { lease: batch.producer && this.#leases.get(batch.producer.id) })
    } catch (error) {
      this.#rejection = handled(this.#log.confirmRejection(error))
      return undefined
    }
  }

  #acknowledgeAfter(committed: Accepted['committed'], run: ReceivedRun, acknowledgement: Acknowledgement): void {
    const published = this.#publishAfter(committed)
    published.catch(error => this.interrupt(error))
    this.#answered = handled(this.#answered.then(() => published).then(() => run.acknowledge(acknowledgement)))
  }

  /** A tail from the end starts at the watermark, and must not get an entry that was acknowledged before its call. */
  async #publishAfter(committed: Accepted['committed']): Promise<void> {
    await committed
    await this.#log.flushWatermark()
  }
}

/** For a promise that can reject before it is awaited. */
function handled<T>(promise: Promise<T>): Promise<T> {
  awaitedLater(promise)
  return promise
}
