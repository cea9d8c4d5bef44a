import type { EventEmitter } from 'node:events'
import process from 'node:process'
import type { NatsConnection, Subscription } from '@nats-io/nats-core'
import { WalImpl } from '../api/wal.js'
import { bytes } from '../codec/encodings/encoding.js'
import { Consumers } from '../consumers/consumers.js'
import type { BackupOptions } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import { type ResolvedOptions, resolveOptions, walRules } from '../core/options.js'
import type { BackupReport, Encoding, Wal, WalEvents, WalOptions } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, invalidOption, optionsOf, rules } from '../core/validate.js'
import { hostName } from '../file-system/node/this-machine.js'
import { type Clock, systemClock } from '../util/clock.js'
import { monotonic, sleep } from '../util/timers.js'
import { StreamApi, type StreamInfo } from './api.js'
import { backupOf } from './backup.js'
import { endConsumers, JetStreamCheckpoints } from './checkpoints.js'
import { type Claim, claim } from './claim.js'
import { checkServer, checkSyncAlways, connectionRule, defaultReplicas, messageBytesOf } from './connection.js'
import type { ControlState } from './control.js'
import {
  codeOf,
  engineFailure,
  isFinal,
  isRefusedSetting,
  STREAM_EXISTS,
  STREAM_NOT_FOUND,
  streamGone,
} from './errors.js'
import { JetStreamLog } from './jetstream-log.js'
import { parsePlace, type ToldPlace } from './place.js'
import { JetStreamRetention } from './retention.js'
import { takeRoomBack } from './room.js'
import { checkSettings, streamConfig } from './settings.js'
import { type LogNames, namesOf } from './subjects.js'
import { type Durability, supportOf } from './support.js'
import { verifyStream } from './verify-stream.js'
import { DEFAULT_READ_CACHE_BYTES, DEFAULT_REQUEST_TIMEOUT_MS, DEFAULT_TIMEOUT_MS, sharedRules } from './waits.js'
import type { JetStreamLogConfig } from './writing.js'

/** Options of `openJetStreamWal`. What a log in a directory takes beside these has no meaning on a cluster and is refused by name. */
export interface JetStreamWalOptions
  extends Pick<
    WalOptions,
    | 'highWaterMark'
    | 'maxEntryBytes'
    | 'maxBatchBytes'
    | 'startIndex'
    | 'transaction'
    | 'createIfMissing'
    | 'resumeRetryMs'
    | 'readCacheBytes'
    | 'logger'
  > {
  /** Servers that have a copy each: 1, 3 or 5. Only for a log that is being made. Default: 3 in a cluster, 1 on a server that is alone. */
  replicas?: 1 | 3 | 5
  /** `max_bytes` of the stream; above it appends are WAL_NO_SPACE. Only for a log that is being made. Default: no limit. */
  maxBytes?: number
  /**
   * What an acknowledgement means. `'quorum'`, the default: a majority of the servers has it, in the memory of their systems at least; `durableIndex`
   * stays behind, `sync()` and `waitForDurable()` are WAL_UNSUPPORTED, and checkpoints, `'finish'` and `close()` go by `committedIndex`. `'disk'`:
   * it is on stable storage, your word that all servers have `sync_interval: always`.
   */
  durability?: Durability
  /** Address of a server's monitoring, `http://host:8222`: with `durability: 'disk'` it is asked whether the server syncs. */
  monitorUrl?: string | readonly string[]
  /** False: WAL_LOCKED while the log has a writer that is alive. Default true: this one takes over, and the other fails with `fenced`. */
  takeOver?: boolean
  /** Which entries are removed, oldest first. Default: none. Looked at every five seconds. */
  retention?: {
    /** Bytes of the stream to keep. */
    maxBytes?: number
    /** Milliseconds since an entry was stored, by the servers' clocks. */
    maxAgeMs?: number
    /** As in a directory: whether removal waits for consumers with a stored position, wherever they run, or for which. Default true. */
    holdForConsumers?: boolean | readonly string[]
    /** Bytes held back for consumers, at most, as far as that can be estimated. Default 8 GiB. */
    maxHeldBytes?: number
  }
  /** Messages on their way at a time. Default 8. */
  maxInFlight?: number
  /** A message is complete when the next entry would make it longer than this; a batch may. Default 256 KiB. */
  frameMaxBytes?: number
  /** How long the outcome of a write may stay unknown, or a read unanswered, before it fails, in milliseconds. Default 60,000. */
  timeoutMs?: number
  /** How long one answer of a server is waited for, in milliseconds. Default 5,000. */
  requestTimeoutMs?: number
}

const DEFAULT_FRAME_BYTES = 256 << 10
const DEFAULT_MAX_IN_FLIGHT = 8
/** Head of a frame and of its entry. */
const ENTRY_FRAME_BYTES = 128
const MAX_HELD_BYTES = 8 * 1024 ** 3

const urlRule = {
  must: 'be an address or an array of them',
  isType: (value: unknown) => typeof value === 'string' || Array.isArray(value),
}
const replicasRule = {
  must: 'be 1, 3 or 5',
  isType: (value: unknown) => typeof value === 'number',
  holds: (value: unknown) => [1, 3, 5].includes(Number(value)),
}
/** Options that mean on a cluster what they mean in a directory. */
const OF_ANY_LOG = [
  'encoding',
  'highWaterMark',
  'maxEntryBytes',
  'maxBatchBytes',
  'startIndex',
  'transaction',
  'createIfMissing',
  'resumeRetryMs',
  'readCacheBytes',
  'logger',
] as const

type OfAnyLog = Pick<typeof walRules, (typeof OF_ANY_LOG)[number]>

const jetStreamRules = {
  ...(Object.fromEntries(OF_ANY_LOG.map(name => [name, walRules[name]])) as OfAnyLog),
  replicas: replicasRule,
  maxBytes: integerOf(1),
  monitorUrl: urlRule,
  takeOver: rules.boolean,
  retention: optionsOf({
    maxBytes: integerOf(1),
    maxAgeMs: integerOf(1),
    holdForConsumers: walRules.retention.options!['holdForConsumers']!,
    maxHeldBytes: integerOf(0),
  }),
  maxInFlight: integerOf(1, 256),
  frameMaxBytes: integerOf(1),
  ...sharedRules,
}

/**
 * Opens a log that lies in a stream of NATS JetStream, for writing and reading, creating it when it is missing: the same `Wal` as that of
 * `openWal`, on as many servers as there are replicas. The connection is the caller's, who closes it after the log.
 *
 * The log has one writer: opening it takes it over, and the writer before fails with WAL_FAILED, `fenced: true`, at its next write at the latest.
 *
 * Rejects with WAL_NOT_FOUND (`createIfMissing: false`), WAL_LOCKED (`takeOver: false`), WAL_MISMATCH (another encoding), WAL_CORRUPT (the
 * stream holds something else, or its end is gone), WAL_INVALID_OPTION (also for a stream with settings that would lose entries, named),
 * WAL_UNSUPPORTED_VERSION (a server before 2.12), WAL_NO_SPACE, WAL_IO (no answer, no right); misuse by type is a TypeError.
 */
export function openJetStreamWal<In, Out>(
  connection: NatsConnection,
  name: string,
  options: JetStreamWalOptions & { encoding: Encoding<In, Out> },
): Promise<Wal<Out, In>>
export function openJetStreamWal(
  connection: NatsConnection,
  name: string,
  options?: JetStreamWalOptions & { encoding?: undefined },
): Promise<Wal<Buffer, Uint8Array | string>>
export function openJetStreamWal(
  connection: NatsConnection,
  name: string,
  options: JetStreamWalOptions & { encoding?: Encoding<never, unknown> } = {},
): Promise<Wal<unknown, never>> {
  return openJetStream(connection, name, options, systemClock)
}

/** As `openJetStreamWal`, with the clock given. */
export async function openJetStream(
  connection: NatsConnection,
  name: string,
  given: JetStreamWalOptions & { encoding?: Encoding<never, unknown> },
  clock: Clock,
): Promise<Wal<unknown, never>> {
  checkArgument('openJetStreamWal()', 'connection', connection, connectionRule)
  checkArgument('openJetStreamWal()', 'name', name, { must: 'be a string', isType: value => typeof value === 'string' })
  checkOptions('openJetStreamWal()', given, jetStreamRules)
  const names = namesOf(name)
  checkServer(connection)
  if (given.durability === 'disk') for (const url of [given.monitorUrl ?? []].flat()) await checkSyncAlways(url)
  const opening = new Opening(connection, names, { given, clock })
  return opening.open()
}

interface OpeningOptions {
  given: JetStreamWalOptions & { encoding?: Encoding<never, unknown> }
  clock: Clock
}

/** One opening. */
class Opening {
  readonly #connection: NatsConnection
  readonly #names: LogNames
  readonly #given: OpeningOptions['given']
  readonly #clock: Clock
  readonly #options: ResolvedOptions<never, unknown>
  readonly #api: StreamApi
  readonly #startedAt: number
  readonly #writer = `process ${process.pid} on ${hostName()}`
  #subscriptions: Subscription[] = []

  constructor(connection: NatsConnection, names: LogNames, { given, clock }: OpeningOptions) {
    this.#connection = connection
    this.#names = names
    this.#given = given
    this.#clock = clock
    this.#startedAt = clock.monotonic()
    this.#options = resolved(given, messageBytesOf(connection))
    this.#api = this.#apiOf(names.stream)
  }

  #apiOf(stream: string): StreamApi {
    return new StreamApi({
      connection: this.#connection,
      stream,
      timeoutMs: this.#given.requestTimeoutMs ?? DEFAULT_REQUEST_TIMEOUT_MS,
      clock: systemClock,
    })
  }

  async open(): Promise<Wal<unknown, never>> {
    const info = await this.#stream()
    checkSettings(this.#names, info.config)
    const replicas = info.config.num_replicas ?? 1
    const checkpoints = new JetStreamCheckpoints(this.#connection, this.#names, {
      api: this.#apiOf(this.#names.checkpointStream),
      deadlineMs: this.#timeoutMs,
      replicas,
    })
    try {
      await checkpoints.open()
      const claimed = await this.#claim(info)
      await this.#takeRoomBack(info)
      return this.#compose(claimed, checkpoints)
    } catch (error) {
      checkpoints.stop()
      this.#unsubscribe()
      throw error
    }
  }

  /** The stream as it is, or a new one. A server that is not ready yet is asked again. */
  async #stream(): Promise<StreamInfo> {
    const until = monotonic() + this.#timeoutMs
    for (let missing = 0; ; ) {
      try {
        return missing === 0 ? await this.#api.info() : await this.#create()
      } catch (error) {
        if (codeOf(error) === STREAM_NOT_FOUND && missing++ === 0) continue
        if (codeOf(error) === STREAM_EXISTS) missing = 0
        const isOver = error instanceof WalError || isFinal(error) || isRefusedSetting(error) || monotonic() > until
        if (isOver) throw engineFailure(this.#names.name, 'opening', error)
        await sleep(200)
      }
    }
  }

  /** Nothing of the log depends on it: where it cannot be done now, the next opening does it. */
  async #takeRoomBack({ config }: StreamInfo): Promise<void> {
    const { name, stream } = this.#names
    const message = `max_bytes of the stream ${stream} is still higher than it was set, from when room was made in it`
    await takeRoomBack(this.#api, config).catch(error => this.#options.logger.warn({ log: name, error }, message))
  }

  #create(): Promise<StreamInfo> {
    if (!this.#options.createIfMissing) throw streamGone(this.#names.name, undefined)
    const { replicas = defaultReplicas(this.#connection), maxBytes } = this.#given
    return this.#api.create(streamConfig(this.#names, { replicas, maxBytes }))
  }

  get #timeoutMs(): number {
    return this.#given.timeoutMs ?? DEFAULT_TIMEOUT_MS
  }

  #claim(info: StreamInfo): Promise<Claim> {
    return claim(
      {
        ...{ connection: this.#connection, api: this.#api, names: this.#names, writer: this.#writer, sleep },
        ...{ encoding: this.#options.encoding.name, startIndex: this.#options.startIndex },
        ...{
          takeOver: this.#given.takeOver ?? true,
          deadlineMs: this.#timeoutMs,
          monotonic,
        },
        alive: { start: () => this.#answerWhetherAlive(), stop: () => this.#unsubscribe() },
      },
      info,
    )
  }

  /** Whoever opens the log and may not take it over asks. */
  #answerWhetherAlive(): void {
    const answer = this.#connection.subscribe(this.#names.writer, {
      callback: (error, message) => {
        if (error === null) message.respond(this.#writer)
      },
    })
    this.#subscriptions.push(answer)
  }

  #unsubscribe(): void {
    for (const subscription of this.#subscriptions.splice(0)) subscription.unsubscribe()
  }

  #compose({ control, clean }: Claim, checkpoints: JetStreamCheckpoints): Wal<unknown, never> {
    const { transaction, maxBatchBytes, logger } = this.#options
    const durationMs = this.#clock.monotonic() - this.#startedAt
    const wal: WalImpl<unknown, never> = new WalImpl<unknown, never>({
      recoveryReport: { clean, discardedBytes: 0, copiedEntries: 0, removedFiles: [], durationMs },
      transaction: { ...transaction, maxBatchBytes },
      createLog: events => {
        const release = (): Promise<void> => endConsumers(consumers).finally(() => this.#leave(checkpoints))
        const parts = {
          control,
          checkpoints,
          events,
          release,
          backup: backupOf(() => wal as unknown as Wal<unknown, never>, this.#options.encoding),
        }
        const log = this.#createLog(parts)
        const consumers = new Consumers<unknown>({
          log,
          history: log,
          clock: this.#clock,
          store: checkpoints,
          storeIn: undefined,
          logger,
        })
        this.#watch(log, control)
        return { log, verify: asked => verifyStream(log, asked, monotonic), consumers }
      },
    })
    return wal as unknown as Wal<unknown, never>
  }

  #createLog({ checkpoints, ...more }: LogPieces): JetStreamLog<unknown, never> {
    const { encoding, highWaterMark, maxEntryBytes, maxBatchBytes, resumeRetryMs, readCacheBytes } = this.#options
    const given = this.#given
    const messageBytes = messageBytesOf(this.#connection)
    const config: JetStreamLogConfig<unknown, never> = {
      ...{ names: this.#names, api: this.#api, clock: this.#clock, sleep, monotonic, ...more },
      supports: supportOf(given.durability ?? 'quorum'),
      isDurable: given.durability === 'disk',
      logger: this.#options.logger,
      options: {
        ...{ encoding, highWaterMark, maxEntryBytes, maxBatchBytes, resumeRetryMs, readCacheBytes, messageBytes },
        maxInFlight: given.maxInFlight ?? DEFAULT_MAX_IN_FLIGHT,
        frameBytes: Math.min(given.frameMaxBytes ?? DEFAULT_FRAME_BYTES, messageBytes),
        deadlineMs: this.#timeoutMs,
      },
      tell: place => this.#tell(place),
    }
    return new JetStreamLog<unknown, never>(config, given.retention && (log => this.#retention(log, checkpoints)))
  }

  #retention(log: JetStreamLog<unknown, never>, checkpoints: JetStreamCheckpoints): JetStreamRetention {
    const {
      maxBytes = Infinity,
      maxAgeMs = Infinity,
      holdForConsumers = true,
      maxHeldBytes = MAX_HELD_BYTES,
    } = this.#given.retention!
    const limits = { maxBytes, maxAgeMs, holdForConsumers, maxHeldBytes }
    const publishEvent = log.announceHeld
    return new JetStreamRetention({
      log,
      api: this.#api,
      clock: this.#clock,
      logger: this.#options.logger,
      limits,
      checkpoints,
      publishEvent,
    })
  }

  /** Followers hear how far the log is, and a writer that was taken over that it is none any more. Who does not hear it finds out. */
  #tell(place: ToldPlace): void {
    if (!this.#connection.isClosed()) this.#connection.publish(this.#names.tip, JSON.stringify(place))
  }

  /** Ends the log's service when its connection is closed, or another writer tells that it has taken over. */
  #watch(log: JetStreamLog<unknown, never>, control: ControlState): void {
    const { name } = this.#names
    void this.#connection.closed().then(cause => {
      if (log.isClosed) return
      const message = `The connection of the log in ${name} was closed. Which of the last entries were stored is unknown: open it again with another one.`
      log.fail(new WalError('WAL_FAILED', message, cause ? { cause } : {}))
    })
    const others = this.#connection.subscribe(this.#names.tip, {
      callback: (error, message) => {
        const place = error === null ? parsePlace(message.data) : undefined
        if (place !== undefined) log.heardOf(place)
      },
    })
    this.#subscriptions.push(others)
    this.#tell({ log: control.logId, seq: control.seq, next: control.next, control: control.seq })
  }

  async #leave(checkpoints: JetStreamCheckpoints): Promise<void> {
    checkpoints.stop()
    this.#unsubscribe()
  }
}

interface LogPieces {
  control: ControlState
  checkpoints: JetStreamCheckpoints
  events: EventEmitter<WalEvents>
  release: () => Promise<void>
  backup: (directory: string, options?: BackupOptions) => Promise<BackupReport>
}

/** An entry has to fit a message: the limit is the server's where the user names none. */
function resolved(
  given: JetStreamWalOptions & { encoding?: Encoding<never, unknown> },
  messageBytes: number,
): ResolvedOptions<never, unknown> {
  const largest = messageBytes - ENTRY_FRAME_BYTES
  if (given.maxEntryBytes !== undefined && given.maxEntryBytes > largest)
    throw invalidOption(
      `Option 'maxEntryBytes' of openJetStreamWal() must be ${largest} or less with max_payload of this server, got ${given.maxEntryBytes}`,
    )
  const known = OF_ANY_LOG.flatMap(name => (given[name] === undefined ? [] : [[name, given[name]]]))
  const all = resolveOptions<never, unknown>(Object.fromEntries(known), bytes() as Encoding<never, unknown>)
  const cacheBytes = given.readCacheBytes ?? DEFAULT_READ_CACHE_BYTES
  return { ...all, maxEntryBytes: Math.min(all.maxEntryBytes, largest), readCacheBytes: cacheBytes }
}
