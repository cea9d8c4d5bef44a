import type { Msg, NatsConnection, Subscription } from '@nats-io/nats-core'
import type { CheckpointStore, Position, StoredCheckpoint } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import { monotonic, sleep } from '../util/timers.js'
import type { StoredMessage, StreamApi, StreamConfig } from './api.js'
import {
  codeOf,
  engineFailure,
  isFinal,
  isNoRoom,
  isRefusedSetting,
  isUnheard,
  STREAM_NOT_FOUND,
  WRONG_LAST_SEQUENCE,
  WRONG_LAST_SEQUENCE_CONSTANT,
} from './errors.js'
import type { LogNames } from './subjects.js'

/** More consumers of one log are not listed. */
const MOST_CONSUMERS = 1024
const RETRY_MS = 200

interface Kept {
  revision: number
  checkpoint: { logId: string; position: Position } | undefined
}

/**
 * The checkpoints of a log's consumers, in a bucket of NATS' key-value store: `nats kv ls WALC_<name>` lists them. Each is stored on the
 * condition that nobody else has done so since it was loaded: whoever comes second is told.
 */
export class JetStreamCheckpoints implements CheckpointStore {
  readonly #names: LogNames
  readonly #api: StreamApi
  readonly #connection: NatsConnection
  readonly #config: StreamConfig
  /** How long servers that do not answer are asked again, in milliseconds. */
  readonly #deadlineMs: number
  /** As they are stored, as far as is known. By key. */
  readonly #kept = new Map<string, Kept>()
  /** The revision that was loaded, or stored, last under a name: what the next store expects. */
  readonly #loaded = new Map<string, number>()
  #subscription: Subscription | undefined
  /** The bucket is there. */
  #isMade = false

  constructor(
    connection: NatsConnection,
    names: LogNames,
    { api, replicas, deadlineMs }: { api: StreamApi; replicas: number; deadlineMs: number },
  ) {
    this.#deadlineMs = deadlineMs
    this.#connection = connection
    this.#names = names
    this.#api = api
    this.#config = bucketConfig(names, replicas)
  }

  /** Reads all there are, and from now on what others store. */
  async open(): Promise<void> {
    this.#subscription = this.#connection.subscribe(`${this.#names.checkpoints}.>`, {
      callback: (error, message) => {
        if (error === null) void this.#heard(message)
      },
    })
    for (const until = monotonic() + this.#deadlineMs; ; await sleep(RETRY_MS))
      try {
        return await this.refresh()
      } catch (error) {
        if (isFinal(error) || monotonic() > until) throw error
      }
  }

  /** Reads again what is stored. */
  async refresh(): Promise<void> {
    try {
      const filter = { multi_last: [`${this.#names.checkpoints}.>`], batch: MOST_CONSUMERS }
      const messages = await this.#api.directBatch(filter)
      this.#isMade = true
      for (const message of messages) this.#keep(message)
    } catch (error) {
      if (!isMissing(error)) throw engineFailure(this.placeOf('*'), 'reading the checkpoints', error)
    }
  }

  stop(): void {
    this.#subscription?.unsubscribe()
  }

  list(): readonly string[] {
    return [...this.#kept].flatMap(([key, { checkpoint }]) => (checkpoint === undefined ? [] : [nameOf(key)]))
  }

  placeOf(name: string): string {
    return `${this.#names.checkpoints}.${keyOf(name)}`
  }

  /** The index up to which each name has processed. */
  positions(): { name: string; index: number }[] {
    return this.list().map(name => ({ name, index: this.#kept.get(keyOf(name))!.checkpoint!.position.index }))
  }

  load(name: string): StoredCheckpoint {
    const kept = this.#kept.get(keyOf(name))
    this.#loaded.set(name, kept?.revision ?? 0)
    return kept?.checkpoint === undefined ? { kind: 'missing' } : { kind: 'ok', ...kept.checkpoint }
  }

  hasChanged(name: string): boolean {
    return (this.#kept.get(keyOf(name))?.revision ?? 0) !== (this.#loaded.get(name) ?? 0)
  }

  async store(name: string, checkpoint: { logId: string; position: Position }): Promise<void> {
    const { logId, position } = checkpoint
    const data = Buffer.from(JSON.stringify({ logId, ...position }))
    try {
      const revision = await this.#putUntilAnswered(name, data)
      this.#loaded.set(name, revision)
      this.#kept.set(keyOf(name), { revision, checkpoint })
    } catch (error) {
      throw this.#refusal(name, error)
    }
  }

  /** While the servers elect a leader there is no answer: then once more, on the same condition. */
  async #putUntilAnswered(name: string, data: Buffer): Promise<number> {
    const until = monotonic() + this.#deadlineMs
    for (;;) {
      try {
        if (!this.#isMade) await this.#make()
        return await this.#put(name, data)
      } catch (error) {
        const isAnswer = isNoRoom(error) || isWrongRevision(error) || isRefusedSetting(error)
        const isOver = isAnswer || isFinal(error) || monotonic() > until
        if (isOver || codeOf(error) === STREAM_NOT_FOUND) throw error
        await sleep(RETRY_MS)
      }
    }
  }

  /** A copy of it may have been stored though no answer came: then it is there, under the revision that it got. */
  async #put(name: string, data: Buffer): Promise<number> {
    const subject = this.placeOf(name)
    const expected = this.#loaded.get(name) ?? 0
    try {
      return await this.#api.put(subject, data, expected)
    } catch (error) {
      if (isNoRoom(error)) throw error
      const stored = await this.#api.leaderGet({ last_by_subj: subject })
      if (stored !== undefined && Buffer.compare(stored.data, data) === 0) return stored.seq
      // Refused because of something newer, of which there is nothing: one of the two answers is of a leader that is none any more.
      // Where nothing is left of what was stored it was deleted.
      const isOld = stored === undefined ? expected === 0 : stored.seq <= expected
      const isUnclear = isWrongRevision(error) && isOld
      throw isUnclear ? new Error('the servers do not agree yet', { cause: error }) : error
    }
  }

  #refusal(name: string, cause: unknown): WalError {
    if (isWrongRevision(cause)) {
      const message = `Consumer '${name}' of ${this.#names.name} is read elsewhere: another reader has stored its position in ${this.placeOf(name)}. End that one, or take another name.`
      return new WalError('WAL_CONSUMER_ACTIVE', message, { cause })
    }
    if (isNoRoom(cause))
      return new WalError('WAL_NO_SPACE', `There is no space to store the checkpoint in ${this.placeOf(name)}.`, {
        cause,
      })
    return engineFailure(this.placeOf(name), 'storing the checkpoint', cause)
  }

  async remove(name: string): Promise<void> {
    try {
      if (this.#isMade) await this.#api.purge({ filter: this.placeOf(name) })
    } catch (error) {
      throw engineFailure(this.placeOf(name), 'removing the checkpoint', error)
    }
    this.#kept.delete(keyOf(name))
    this.#loaded.delete(name)
  }

  async release(): Promise<void> {}

  async #make(): Promise<void> {
    await this.#api.create(this.#config)
    this.#isMade = true
  }

  /** Somebody may have stored: what is there is asked for, because what is heard may have been refused. */
  async #heard({ subject }: Msg): Promise<void> {
    const key = subject.slice(this.#names.checkpoints.length + 1)
    try {
      const stored = await this.#api.leaderGet({ last_by_subj: subject })
      if (stored === undefined) this.#kept.delete(key)
      else this.#keep(stored)
    } catch {
      // The condition under which the next position is stored finds out what was missed here.
    }
  }

  #keep({ seq, subject, data }: StoredMessage): void {
    const key = subject.slice(this.#names.checkpoints.length + 1)
    if ((this.#kept.get(key)?.revision ?? 0) > seq) return
    this.#kept.set(key, { revision: seq, checkpoint: parse(data) })
  }
}

/** Stores the positions. One that another reader has taken is that one's by now; who waited for it here was told. */
export async function endConsumers(consumers: { end(): Promise<void> }): Promise<void> {
  await consumers.end().catch(error => {
    if ((error as { code?: unknown }).code !== 'WAL_CONSUMER_ACTIVE') throw error
  })
}

function parse(data: Uint8Array): Kept['checkpoint'] {
  try {
    const { logId, index, epochCounter, epochId } = JSON.parse(Buffer.from(data).toString())
    return { logId, position: { index, epochCounter, epochId } }
  } catch {
    return undefined // Nothing of ours, such as the mark of a key that was deleted.
  }
}

function isMissing(error: unknown): boolean {
  return codeOf(error) === STREAM_NOT_FOUND || codeOf(error) === 503 || isUnheard(error)
}

function isWrongRevision(error: unknown): boolean {
  return codeOf(error) === WRONG_LAST_SEQUENCE || codeOf(error) === WRONG_LAST_SEQUENCE_CONSTANT
}

/** A dot parts a key into tokens, none of which may be empty; names may have it anywhere. */
function keyOf(name: string): string {
  return name.replaceAll('.', '=')
}

function nameOf(key: string): string {
  return key.replaceAll('=', '.')
}

/** A bucket as NATS' own clients make it. */
function bucketConfig({ checkpointStream, checkpoints }: LogNames, replicas: number): StreamConfig {
  return {
    name: checkpointStream,
    subjects: [`${checkpoints}.>`],
    retention: 'limits',
    storage: 'file',
    discard: 'new',
    num_replicas: replicas,
    max_msgs_per_subject: 1,
    max_age: 0,
    allow_rollup_hdrs: true,
    allow_direct: true,
    deny_delete: true,
  }
}
