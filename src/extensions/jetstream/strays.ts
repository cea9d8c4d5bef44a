/*
 * Any client with the permission can publish to a log's subjects, and the JetStream stream stores that *stray* message
 * for good. It takes the sequence that the writer's next write needs. That write is rejected, but the writes that were
 * pipelined behind it find the sequences that they expect, and are stored after a gap in the indexes.
 *
 * Rule: after a stray message, a writer stores a control record before it acknowledges another entry. So nothing between
 * a stray message and the next control record is part of the log. Until that record exists, readState() finds the range.
 * The record then lists it as torn if it contains frames, and the writer sends its commits again.
 */
import type { MsgRequest, StoredMsg } from '@nats-io/jetstream'
import type { Logger } from '../../common/types/opening.js'
import { isInvalidHeader } from './errors.js'
import { resemblesFrame } from './frame.js'
import type { Subjects } from './settings.js'

/** The part of LogStream that is needed here. */
interface Stream {
  readonly session: { readonly name: string }
  readonly subjects: Subjects
  getFromLeader(query: MsgRequest): Promise<StoredMsg | undefined>
}

/**
 * Whether no writer can have sent the message. A damaged frame must never count, or its entries would be dropped
 * silently. LogStream.publish() sets one of these headers on every message, so they identify a frame whatever its bytes.
 */
export function isStray(message: StoredMsg): boolean {
  if (resemblesFrame(message.data)) return false
  try {
    return !message.header.has('Nats-Expected-Last-Sequence') && !message.header.has('Nats-Batch-Id')
  } catch (error) {
    if (isInvalidHeader(error)) return true
    throw error
  }
}

/** Passes over stray messages, and reports them. */
export class StrayMessages {
  readonly #stream: Stream
  readonly #logger: Logger
  /** The latest run, so that a long one is read and reported once. After a restore, only the time tells them apart. */
  #known = { firstSeq: 0, lastSeq: 0, lastTime: '' }

  constructor(stream: Stream, logger: Logger) {
    this.#stream = stream
    this.#logger = logger
  }

  /** The first sequence of the run of consecutive stray messages that ends with `last`. */
  async findRunStart(last: StoredMsg): Promise<number> {
    let firstSeq = last.seq
    for (let message: StoredMsg | undefined = last; message !== undefined && isStray(message); ) {
      const isKnown = message.seq === this.#known.lastSeq && message.timestamp === this.#known.lastTime
      firstSeq = isKnown ? this.#known.firstSeq : message.seq
      message = firstSeq > 1 ? await this.#stream.getFromLeader({ seq: firstSeq - 1 }) : undefined
    }

    if (last.seq > this.#known.lastSeq) {
      this.#known = { firstSeq, lastSeq: last.seq, lastTime: last.timestamp }
      const fields = { log: this.#stream.session.name, subject: last.subject, firstSeq, lastSeq: last.seq }
      this.#logger.warn(fields, 'ignored stray messages in the stream')
    }
    return firstSeq
  }

  /** Returns `last`, a message on the control subject, or else the last one before it that is not stray. */
  async skipOnControlSubject(last: StoredMsg | undefined): Promise<StoredMsg | undefined> {
    let message = last
    while (message !== undefined && isStray(message))
      message = await this.#findControlBefore(await this.findRunStart(message))
    return message
  }

  /** The server searches a subject only forward, so this bisects the sequences. */
  async #findControlBefore(endSeq: number): Promise<StoredMsg | undefined> {
    const stream = this.#stream
    let found: StoredMsg | undefined
    for (let low = 1, high = endSeq - 1; low <= high; ) {
      const seq = Math.ceil((low + high) / 2)
      const query = { seq, next_by_subj: stream.subjects.control }
      const message = await stream.getFromLeader(query)
      // There is at least the stray message.
      if (message === undefined) throw new Error(`The stream leader did not return a message after ${seq}`)

      if (message.seq < endSeq) {
        found = message
        low = message.seq + 1
      } else high = seq - 1
    }
    return found
  }
}
