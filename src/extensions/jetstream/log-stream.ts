import { randomBytes } from 'node:crypto'
import {
  type ApiError,
  JetStreamApiError,
  type MsgRequest,
  type StoredMsg,
  type StreamConfig,
  type StreamInfo,
} from '@nats-io/jetstream'
import { createInbox, headers, type Msg } from '@nats-io/nats-core'
import type { Logger } from '../../common/types/opening.js'
import { onAbort } from '../../util/abort.js'
import { systemClock } from '../../util/clock.js'
import { orUndefined } from '../../util/promises.js'
import { deferred } from '../../util/waiters.js'
import { type Announcement, parseAnnouncement } from './control.js'
import { isInvalidHeader, isRejection } from './errors.js'
import type { Session } from './session.js'
import { existingSubjects, type Subjects } from './settings.js'
import { StrayMessages } from './strays.js'

export type StoredMessage = Pick<StoredMsg, 'seq' | 'data'>

const BATCH_READ_BYTES = 1 << 20
const BATCH_READ_MESSAGES = 1000
/** A write gets one `requestTimeoutMs` for this much. A large batch that timed out early would be sent again in full. */
const BYTES_PER_TIMEOUT = 4 << 20
/** Larger than the padding of a claim, which must arrive at once to get between two commits of a busy writer. */
const STEP_BYTES = 256 << 10

/** Which messages a leader has deleted, according to one response. */
export interface Deletions {
  firstSeq: number
  lastSeq: number
  has(seq: number): boolean
}

/**
 * Single requests to a log's stream, without retries.
 *
 * Direct gets are fast, but any replica or mirror may answer them. A leader read can be outdated too, and the server
 * reports a failed read as "no message found". So a frame can be verified, but only deletions() proves an absence.
 */
export class LogStream {
  readonly session: Session
  readonly subjects: Subjects
  readonly name: string
  readonly strays: StrayMessages
  /** As of the last info(). An operator can change it at any time, for example to scale the replicas. */
  config: StreamConfig

  constructor(session: Session, config: StreamConfig, logger: Logger) {
    this.session = session
    this.subjects = existingSubjects(session.logName, config)
    this.name = config.name
    this.strays = new StrayMessages(this, logger)
    this.config = config
  }

  get isReplicated(): boolean {
    return this.config.num_replicas > 1
  }

  async info(): Promise<StreamInfo> {
    const info = await this.session.streamInfo(this.name)
    this.config = info.config
    return info
  }

  /** Omits the deletions after the first message if their list might not fit in a response. */
  async deletions(): Promise<Deletions> {
    const { session } = this
    let { state } = await this.info()
    if (state.num_deleted > 0 && state.num_deleted < (await session.serverInfo()).max_payload / 32)
      state = (await session.manager.streams.info(this.name, { deleted_details: true })).state
    const { first_seq: firstSeq, last_seq: lastSeq } = state
    const deleted = new Set(state.deleted)
    return { firstSeq, lastSeq, has: seq => seq < firstSeq || deleted.has(seq) }
  }

  async onAnnouncement(listener: (announcement: Announcement) => void): Promise<void> {
    await this.session.subscribe(this.subjects.tip, ({ data }) => {
      const announcement = parseAnnouncement(data)
      if (announcement !== undefined) listener(announcement)
    })
  }

  async getFromLeader(query: MsgRequest): Promise<StoredMsg | undefined> {
    const { session } = this
    return (await session.interruptible(session.manager.streams.getMessage(this.name, query))) ?? undefined
  }

  /** Returns the first message with entries at or after `seq`. */
  async getNext(seq: number, source: 'direct' | 'leader'): Promise<StoredMessage | undefined> {
    const { session } = this
    const query = { seq, next_by_subj: this.subjects.entries }
    if (source === 'leader') return this.getFromLeader(query)
    try {
      return (await session.interruptible(session.manager.direct.getMessage(this.name, query))) ?? undefined
    } catch (error) {
      // A direct get returns the sequence among the message's own headers.
      if (isInvalidHeader(error)) return this.getFromLeader(query)
      throw error
    }
  }

  /**
   * Reads messages with entries from `seq` by direct get. After an error or a timeout, returns those received so far,
   * or undefined if there was no response at all.
   *
   * A raw request, because getBatch() of @nats-io/jetstream 3.4.0 has a fixed timeout that covers only the first
   * message.
   */
  async getBatch(
    seq: number,
    maxMessages = BATCH_READ_MESSAGES,
    maxBytes = BATCH_READ_BYTES,
  ): Promise<StoredMessage[] | undefined> {
    const { connection, manager, apiPrefix, requestTimeoutMs, signal } = this.session
    if (signal.aborted || connection.isClosed() || connection.isDraining()) return []
    const messages: StoredMessage[] = []
    const done = deferred<'timeout' | void>()
    const inbox = createInbox(manager.getOptions().watcherPrefix)
    const subscription = connection.subscribe(inbox, {
      callback: (error, message) => {
        try {
          if (error || message.headers?.code !== 0) done.resolve()
          else messages.push({ seq: Number(message.headers.last('Nats-Sequence')), data: message.data })
        } catch {
          // A stray message with invalid headers. A subscription's callback must not throw.
        }
      },
    })
    const cancelTimer = systemClock.setTimer(() => done.resolve('timeout'), requestTimeoutMs, { keepAlive: true })
    const query = { seq, next_by_subj: this.subjects.entries, batch: maxMessages, max_bytes: maxBytes }
    connection.publish(`${apiPrefix}.DIRECT.GET.${this.name}`, JSON.stringify(query), { reply: inbox })
    const removeListener = onAbort(signal, () => done.resolve())
    const end = await orUndefined(this.session.interruptible(this.session.watchSubscriptionLimit(done.promise)))
    done.resolve() // Removes the session's listeners.
    removeListener()
    cancelTimer()
    subscription.unsubscribe()
    return end === 'timeout' && messages.length === 0 ? undefined : messages
  }

  /**
   * Stores messages if the stream's last sequence is `lastSeq`. Several messages form an atomic batch (NATS ADR-50).
   * A control record also passes `controlSeq`, which must be the last sequence on its subject.
   *
   * Raw requests, because the batch commit of @nats-io/jetstream 3.4.0 drops the server's error code.
   */
  async publish(messages: readonly Uint8Array[], lastSeq: number, controlSeq?: number): Promise<void> {
    const subject = controlSeq === undefined ? this.subjects.entries : this.subjects.control
    const { connection, requestTimeoutMs, timeoutMs } = this.session
    const bytes = messages.reduce((sum, { length }) => sum + length, 0)
    const timeout = Math.min(timeoutMs, requestTimeoutMs * Math.ceil(bytes / BYTES_PER_TIMEOUT))
    const batchId = messages.length > 1 ? randomBytes(8).toString('hex') : undefined
    const send = async (i: number) => {
      const fields = headers()
      if (i === 0) fields.set('Nats-Expected-Last-Sequence', String(lastSeq))
      if (i === 0 && controlSeq !== undefined) fields.set('Nats-Expected-Last-Subject-Sequence', String(controlSeq))
      if (batchId !== undefined) {
        fields.set('Nats-Batch-Id', batchId)
        fields.set('Nats-Batch-Sequence', String(i + 1))
        if (i === messages.length - 1) fields.set('Nats-Batch-Commit', '1')
      }
      return parseAck(await connection.request(subject, messages[i], { timeout, headers: fields }), this.name)
    }

    const seq = await this.#sendInSteps(messages, send)
    this.session.leaderContact.onAnswer()
    if (seq !== lastSeq + messages.length) throw new Error(`Unexpected acknowledgment for sequence ${seq}`)
  }

  /**
   * Waits for the server after every STEP_BYTES, and resolves with the response to the last message.
   *
   * The client's pings and the answers to standbys share the socket. Behind a whole batch they would be late, and the
   * client would reconnect, or a standby take over, during every attempt. The server checks a batch's conditions at
   * its commit, so a takeover between two steps still fences it.
   */
  async #sendInSteps(messages: readonly Uint8Array[], send: (i: number) => Promise<number | undefined>) {
    const { session } = this
    const rejected = deferred<never>()
    const wait = (response: Promise<number | undefined>) =>
      session.interruptible(Promise.race([rejected.promise, response]))

    let stepBytes = 0
    for (const [i, { length }] of messages.slice(0, -1).entries()) {
      const response = send(i)
      // If the server rejects a message, it answers the later ones only with "batch is incomplete".
      response.catch(error => isRejection(error) && rejected.reject(error))
      stepBytes += length
      if (stepBytes < STEP_BYTES) continue
      await wait(response)
      session.signal.throwIfAborted()
      stepBytes = 0
    }
    return wait(send(messages.length - 1))
  }

  /** Deletes the messages before `seq`, or only those with the subject `filter`. */
  async purge(seq: number, filter?: string): Promise<void> {
    // The server treats sequence 0 as "everything".
    if (seq > 1) await this.session.manager.streams.purge(this.name, filter === undefined ? { seq } : { seq, filter })
  }
}

/** Returns the assigned sequence. All but the last message of a batch get an empty response. */
function parseAck(response: Msg, expectedStream: string): number | undefined {
  if (response.data.length === 0) return undefined
  const { error, seq, stream } = response.json<{ error?: ApiError; seq: number; stream?: string }>()
  // A stream across a leaf node connection can capture the same subject. Its response says nothing about the log.
  if (stream && stream !== expectedStream) throw new Error(`Stream ${stream} also captures the subjects of the log`)
  if (error !== undefined) throw new JetStreamApiError(error)
  return seq
}
