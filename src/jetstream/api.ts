import { randomBytes } from 'node:crypto'
import type { Msg, NatsConnection } from '@nats-io/nats-core'
import { headers } from '@nats-io/nats-core'
import type { Clock } from '../util/clock.js'
import { EngineError, NO_MESSAGE } from './errors.js'

/** The settings of a stream, as JetStream names them; those that we look at. */
export interface StreamConfig {
  name: string
  subjects?: string[]
  retention?: string
  storage?: string
  discard?: string
  num_replicas?: number
  max_msgs?: number
  max_bytes?: number
  max_age?: number
  max_msg_size?: number
  max_msgs_per_subject?: number
  allow_direct?: boolean
  allow_atomic?: boolean
  metadata?: Record<string, string>
  [setting: string]: unknown
}

export interface StreamInfo {
  /** When the stream was made: another one of its name has another. */
  created: string
  config: StreamConfig
  state: { messages: number; bytes: number; first_seq: number; last_seq: number }
  cluster?: { leader?: string; replicas?: { name: string; current: boolean; offline?: boolean }[] }
}

/** A message as it is stored. */
export interface StoredMessage {
  seq: number
  subject: string
  data: Uint8Array
}

/** What is asked for: from a message on, the last of each subject, or from a time on. */
type BatchRequest =
  | { seq: number; batch: number; max_bytes?: number }
  | { multi_last: string[]; batch: number }
  | { start_time: string; batch: number }

class SilenceError extends Error {}

export interface StreamPlace {
  connection: NatsConnection
  stream: string
  /** How long an answer is waited for, in milliseconds. */
  timeoutMs: number
  /** The network's. */
  clock: Clock
}

/**
 * The calls of JetStream's protocol that a log is made of, for one stream. They are few, and made without its client, which
 * turns answers that matter here into others.
 */
export class StreamApi {
  readonly #nc: NatsConnection
  readonly #clock: Clock
  readonly stream: string
  readonly #timeoutMs: number
  #inboxes = 0
  readonly #inbox: string

  constructor({ connection, stream, timeoutMs, clock }: StreamPlace) {
    this.#nc = connection
    this.#clock = clock
    this.stream = stream
    this.#timeoutMs = timeoutMs
    const unique = randomBytes(12).toString('hex')
    const { options } = connection as unknown as { options?: { inboxPrefix?: string } }
    this.#inbox = `${options?.inboxPrefix ?? '_INBOX'}.${unique}`
  }

  info(): Promise<StreamInfo> {
    return this.#ask<StreamInfo>(`STREAM.INFO.${this.stream}`)
  }

  create(config: StreamConfig): Promise<StreamInfo> {
    return this.#ask<StreamInfo>(`STREAM.CREATE.${this.stream}`, config)
  }

  update(config: StreamConfig): Promise<StreamInfo> {
    return this.#ask<StreamInfo>(`STREAM.UPDATE.${this.stream}`, config)
  }

  /** Removes the messages below `seq`, or those of one subject. */
  async purge(what: { seq: number } | { filter: string }): Promise<void> {
    await this.#ask(`STREAM.PURGE.${this.stream}`, what)
  }

  /** The message as the leader has it; undefined where it has none. */
  async leaderGet(what: { seq: number } | { last_by_subj: string }): Promise<StoredMessage | undefined> {
    try {
      const { message } = await this.#ask<{ message: { seq: number; subject: string; data?: string } }>(
        `STREAM.MSG.GET.${this.stream}`,
        what,
      )
      return { seq: message.seq, subject: message.subject, data: Buffer.from(message.data ?? '', 'base64') }
    } catch (error) {
      if (error instanceof EngineError && error.code === NO_MESSAGE) return undefined
      throw error
    }
  }

  /** The message as any replica has it: one that is behind, or damaged, has none. */
  async directGet(seq: number): Promise<StoredMessage | undefined> {
    const answer = await this.#request(`$JS.API.DIRECT.GET.${this.stream}`, JSON.stringify({ seq }))
    return answer.headers !== undefined && answer.headers.code >= 300 ? undefined : storedMessage(answer)
  }

  /** Consecutive messages from `seq` on, as one replica has them: at least one where there is one, and not many more than `maxBytes`. */
  async directBatch(request: BatchRequest): Promise<StoredMessage[]> {
    try {
      return await this.#collect(request)
    } catch (error) {
      // Whoever lacks the right to ask hears nothing here. Of a plain request the client says so.
      if (error instanceof SilenceError) await this.directGet(1)
      throw error
    }
  }

  #collect(request: BatchRequest): Promise<StoredMessage[]> {
    return new Promise((resolve, reject) => {
      const clock = this.#clock
      const messages: StoredMessage[] = []
      let lastAt = clock.monotonic()
      const inbox = `${this.#inbox}.${this.#inboxes++}`
      const end = (error?: unknown) => {
        cancel()
        subscription.unsubscribe()
        if (error === undefined) resolve(messages)
        else reject(error)
      }
      const subscription = this.#nc.subscribe(inbox, {
        callback: (error, message) => {
          if (error) return end(error)
          lastAt = clock.monotonic()
          const code = message.headers?.code ?? 0
          // 204 ends a batch, 404 says that there is nothing.
          if (code === 204 || code === 404) end()
          else if (code >= 300) end(new EngineError({ err_code: code, description: message.headers!.description }))
          else messages.push(storedMessage(message))
        },
      })
      const late = () => {
        const leftMs = lastAt + this.#timeoutMs - clock.monotonic()
        if (leftMs > 0) cancel = clock.setTimer(late, leftMs, { keepAlive: true })
        else end(new SilenceError(`no answer within ${this.#timeoutMs} ms`))
      }
      let cancel = clock.setTimer(late, this.#timeoutMs, { keepAlive: true })
      try {
        this.#nc.publish(`$JS.API.DIRECT.GET.${this.stream}`, JSON.stringify(request), { reply: inbox })
      } catch (error) {
        end(error)
      }
    })
  }

  /** Stores a message as number `expected + 1` of the stream, or not at all. Resolves with its number. */
  async publish(subject: string, data: Uint8Array, expected: number): Promise<number> {
    const head = headers()
    head.set('Nats-Expected-Last-Sequence', String(expected))
    return this.#sequenceOf(await this.#request(subject, data, head))
  }

  /** As `publish`, for several messages of which all are stored or none; the number of the last. */
  async publishTogether(subject: string, messages: readonly Uint8Array[], expected: number): Promise<number> {
    const id = `${this.#inbox.slice(-20)}-${this.#inboxes++}`
    for (let at = 0; at < messages.length; at++) {
      const head = headers()
      head.set('Nats-Batch-Id', id)
      head.set('Nats-Batch-Sequence', String(at + 1))
      if (at === 0) head.set('Nats-Expected-Last-Sequence', String(expected))
      if (at < messages.length - 1) {
        this.#nc.publish(subject, messages[at]!, { headers: head })
        continue
      }
      head.set('Nats-Batch-Commit', '1')
      return this.#sequenceOf(await this.#request(subject, messages[at]!, head))
    }
    throw new RangeError('a batch of no messages')
  }

  /** Stores a value under a subject of which `revision` is the last message, 0: there is none. The new revision. */
  async put(subject: string, data: Uint8Array, revision: number): Promise<number> {
    const head = headers()
    head.set('Nats-Expected-Last-Subject-Sequence', String(revision))
    return this.#sequenceOf(await this.#request(subject, data, head))
  }

  #sequenceOf(answer: Msg): number {
    const { error, seq } = answer.json<{ error?: object; seq: number }>()
    if (error !== undefined) throw new EngineError(error)
    return seq
  }

  async #ask<R>(call: string, payload: object = {}): Promise<R> {
    const answer = (await this.#request(`$JS.API.${call}`, JSON.stringify(payload))).json<R & { error?: object }>()
    if (answer.error !== undefined) throw new EngineError(answer.error)
    return answer
  }

  #request(subject: string, data: string | Uint8Array, head?: ReturnType<typeof headers>): Promise<Msg> {
    return this.#nc.request(subject, data, { timeout: this.#timeoutMs, ...(head && { headers: head }) })
  }
}

function storedMessage(message: Msg): StoredMessage {
  const head = message.headers!
  return { seq: Number(head.get('Nats-Sequence')), subject: head.get('Nats-Subject'), data: message.data }
}
