import { type JetStreamManager, jetstreamManager, type StreamInfo } from '@nats-io/jetstream'
import {
  ClosedConnectionError,
  type Msg,
  type NatsConnection,
  type ServerInfo,
  type Subscription,
} from '@nats-io/nats-core'
import { logClosed, WalError } from '../../common/errors.js'
import { resolveLogger } from '../../common/logger.js'
import type { Logger } from '../../common/types/opening.js'
import { checkArgument, integerOf, invalidOption, oneOf, rules } from '../../common/validate.js'
import { abortable, onAbort } from '../../util/abort.js'
import { backoffDelay } from '../../util/backoff.js'
import { systemClock } from '../../util/clock.js'
import { monotonic, nextTurn, sleep } from '../../util/timers.js'
import { withDomainDenials } from './denials.js'
import {
  InterruptedError,
  isPermissionDenied,
  isRetryable,
  isSubscriptionLimit,
  NoLeaderError,
  STREAM_NOT_FOUND,
  serverCode,
  toWalError,
} from './errors.js'
import { LeaderContact } from './leader-contact.js'

const NO_LEADER =
  'no leader answers through this NATS server, reconnecting. Check that most servers are up, and that the option servers lists them all'

/** Options shared by `openJetStreamWal()` and `followJetStreamWal()`. */
export interface JetStreamOptions {
  /** The JetStream domain that stores the log. Defaults to the domain of the connected server. */
  domain?: string | undefined
  /** The subject prefix of a JetStream API imported from another account. Cannot be combined with `domain`. */
  apiPrefix?: string | undefined
  /**
   * Milliseconds for which opening, a read, a write or a checkpoint is retried before it fails.
   * @defaultValue 60000
   */
  timeoutMs?: number | undefined
  /**
   * Milliseconds to wait for one response before retrying. A write gets this long for every 4 MiB.
   * @defaultValue 2000
   */
  requestTimeoutMs?: number | undefined
  /** Aborts opening. Has no effect once the log is open. */
  signal?: AbortSignal | undefined
}

const isString = (value: unknown) => typeof value === 'string'
const matching = (pattern: RegExp, must: string) => ({
  must,
  isType: isString,
  isValid: (value: unknown) => pattern.test(String(value)),
})

export const sessionRules = {
  domain: matching(/^[^\s.*>]+$/, 'be a single NATS subject token'),
  apiPrefix: matching(/^[^\s.*>]+(\.[^\s.*>]+)*\.?$/, 'be a NATS subject without wildcards'),
  durability: oneOf('quorum', 'disk'),
  timeoutMs: integerOf(1, 0x7fffffff),
  requestTimeoutMs: integerOf(1, 0x7fffffff),
  signal: rules.signal,
}

const connectionRule = {
  must: 'be a NATS connection, for example from @nats-io/transport-node',
  isSecret: true as const,
  isType: (value: unknown) => ['request', 'subscribe', 'closed'].every(key => typeof Object(value)[key] === 'function'),
}

/** A restarting server briefly reports existing streams as missing, so a known stream gets this many more attempts. */
export const NOT_FOUND_RETRIES = 4
/** Those attempts can begin right after a reconnect, so their own backoff spreads them over about two seconds. */
const NOT_FOUND_DELAY_MS = 150

// From server/raft.go in nats-server: replicas answer a heartbeat every second, and start an election after 4 s or more
// without one. A leader steps down 10 to 20 s after it has lost its majority.
const MAX_SILENCE_NS = 3e9
const FORMER_LEADER_MS = 20_000

/** The version that scripts/install-test-tools.sh installs. Under network faults, 2.12.0 stopped answering. */
const TESTED_SERVER_VERSION = '2.15.3'
/** The first version on which a log can work at all. */
const ATOMIC_BATCH_VERSION = '2.12.0'

export interface RetryLimit {
  /** Monotonic time. */
  deadline: number
  signal?: AbortSignal | undefined
}

interface ConnectionListener {
  onClosed?: (cause: unknown) => void
  onReconnect?: () => void
  onSubscriptionLimit?: (error: Error) => void
}

/** A promise handler or status iterator per log could not be removed and would leak closed logs. */
const connectionListeners = new WeakMap<NatsConnection, Set<ConnectionListener>>()
const leaderContacts = new WeakMap<NatsConnection, LeaderContact>()

export function checkSessionArguments(
  call: string,
  connection: NatsConnection,
  name: string,
  options: JetStreamOptions,
): void {
  checkArgument(call, 'connection', connection, connectionRule)
  checkArgument(call, 'name', name, { must: 'be a string', isType: isString })
  if (!/^[\w-]{1,128}$/.test(name))
    throw invalidOption(`A JetStream log name must be 1 to 128 characters from A-Z a-z 0-9 _ -, got '${name}'`)
  if (options.domain !== undefined && options.apiPrefix !== undefined)
    throw invalidOption(`Options 'domain' and 'apiPrefix' of ${call} cannot be combined`)
}

/** One log's use of the application's NATS connection: timeouts, retries and subscriptions. */
export class Session {
  readonly connection: NatsConnection
  readonly manager: JetStreamManager
  /** The name that the application chose. */
  readonly logName: string
  /** Identifies the log in messages. */
  readonly name: string
  readonly apiPrefix: string
  readonly timeoutMs: number
  readonly requestTimeoutMs: number
  /** Shared by all logs on the connection. */
  readonly leaderContact: LeaderContact
  /** Set by retention when it may not list the log's snapshots, and cleared by any listing that succeeds. */
  areSnapshotsDenied = false
  readonly #logger: Logger
  #hasWarnedOfVersion = false
  /** Rejects the pending results of interruptible(). */
  readonly #interruptible = new Set<(error: Error) => void>()
  readonly #closed = new AbortController()
  /** Aborted by close(). */
  readonly signal: AbortSignal = this.#closed.signal

  static async create(
    call: string,
    connection: NatsConnection,
    name: string,
    options: JetStreamOptions & { logger?: Logger | undefined },
  ) {
    checkSessionArguments(call, connection, name, options)
    const { domain, timeoutMs = 60_000, requestTimeoutMs = 2000 } = options
    const apiPrefix = options.apiPrefix ?? (domain === undefined ? '$JS.API' : `$JS.${domain}.API`)
    const timeout = Math.min(timeoutMs, requestTimeoutMs)
    const apiConnection = apiPrefix === '$JS.API' ? connection : withDomainDenials(connection)
    const manager = await jetstreamManager(apiConnection, { apiPrefix, timeout, checkAPI: false })
    return new Session(connection, manager, name, timeoutMs, resolveLogger(options.logger))
  }

  private constructor(
    connection: NatsConnection,
    manager: JetStreamManager,
    logName: string,
    timeoutMs: number,
    logger: Logger,
  ) {
    this.#logger = logger
    this.connection = connection
    this.manager = manager
    this.logName = logName
    this.name = `jetstream/${logName}`
    this.timeoutMs = timeoutMs
    this.apiPrefix = manager.getOptions().apiPrefix!
    this.requestTimeoutMs = manager.getOptions().timeout!
    this.leaderContact = leaderContacts.get(connection) ?? new LeaderContact(connection)
    leaderContacts.set(connection, this.leaderContact)
    this.onReconnect(() => {
      this.leaderContact.onReconnect()
      this.#interrupt('The NATS client has reconnected')
    })
  }

  /** Rejects early after a reconnect or an election. NATS drops the requests that are open then, without an error. */
  interruptible<R>(pending: Promise<R>): Promise<R> {
    return new Promise((resolve, reject) => {
      this.#interruptible.add(reject)
      pending.then(resolve, reject).finally(() => this.#interruptible.delete(reject))
    })
  }

  #interrupt(reason: string): void {
    for (const reject of this.#interruptible) reject(new InterruptedError(reason))
  }

  /** Without the permission for the advisory, the requests that an election drops wait for their timeout. */
  async watchElections(stream: string): Promise<void> {
    const onElection = () => this.#interrupt(`Stream ${stream} has a new leader`)
    await this.subscribe(`$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.${stream}`, onElection).catch(error => {
      if (!isPermissionDenied(error)) throw error
    })
  }

  startLimit(signal?: AbortSignal): RetryLimit {
    return { deadline: monotonic() + this.timeoutMs, signal }
  }

  /**
   * Repeats `attempt` with backoff until it succeeds or fails permanently. The deadline, the signal and close() also
   * interrupt a running attempt, so an attempt must check its signal before it writes.
   *
   * @throws The reason of `limit.signal`, or a WalError.
   */
  async retry<R>(
    operation: string,
    attempt: (signal: AbortSignal) => Promise<R>,
    limit = this.startLimit(),
  ): Promise<R> {
    const signals = limit.signal === undefined ? [this.signal] : [limit.signal, this.signal]
    for (const signal of signals) signal.throwIfAborted()
    const stop = new AbortController()
    let lastError: unknown
    const expire = () => stop.abort(lastError ?? new Error(`No response within ${this.timeoutMs} ms`))
    const cancelTimer = systemClock.setTimer(expire, Math.max(0, limit.deadline - monotonic()), { keepAlive: true })
    const cleanups = signals.map(signal => onAbort(signal, reason => stop.abort(reason)))
    try {
      for (let attempts = 0, notFound = 0; ; attempts++) {
        try {
          stop.signal.throwIfAborted()
          return await abortable(attempt(stop.signal), stop.signal)
        } catch (error) {
          limit.signal?.throwIfAborted()
          notFound = serverCode(error) === STREAM_NOT_FOUND ? notFound + 1 : 0
          const shouldRetry = notFound > 0 ? notFound <= NOT_FOUND_RETRIES : isRetryable(error)
          if (!shouldRetry || stop.signal.aborted) throw toWalError(this.name, operation, error)
          lastError = error
          if (error instanceof InterruptedError) attempts = 0
        }

        const delayMs =
          notFound > 0 ? backoffDelay(notFound - 1, NOT_FOUND_DELAY_MS, 1000) : backoffDelay(attempts, 20, 1000)
        // A reconnect or an election has probably ended the outage, so the backoff starts again.
        await this.interruptible(sleep(delayMs, undefined, { signal: stop.signal })).catch(() => {
          attempts = 0
        })
      }
    } finally {
      cancelTimer()
      for (const cleanup of cleanups) cleanup()
    }
  }

  /** Describes the connected server. Throws a retryable error while the client is reconnecting. */
  async serverInfo(): Promise<ServerInfo & { domain?: string }> {
    if (this.connection.info === undefined) await this.#roundTrip()
    const { info } = this.connection
    if (info === undefined) throw new Error('Not connected to a NATS server')
    this.#checkVersion(info.version)
    return info
  }

  #checkVersion(version: string): void {
    const advice = `Upgrade every server to ${TESTED_SERVER_VERSION} or later`
    if (isOlder(version, ATOMIC_BATCH_VERSION))
      throw new WalError('WAL_UNSUPPORTED_VERSION', `nats-server ${version} is too old. ${advice}.`)
    if (this.#hasWarnedOfVersion || !isOlder(version, TESTED_SERVER_VERSION)) return
    this.#hasWarnedOfVersion = true
    const error = new WalError('WAL_UNSUPPORTED_VERSION', `This server has version ${version}. ${advice}.`)
    this.#logger.warn({ log: this.name, version, error }, 'nats-server is older than the supported version')
  }

  /**
   * Returns the leader's stream info. Throws a retryable error if a replica answers because there is no leader, or
   * if the leader has not heard from a majority recently, because they may have elected another.
   */
  async streamInfo(stream: string, subjectFilter?: string): Promise<StreamInfo> {
    const sentAt = monotonic()
    const server = this.connection.info?.server_name
    try {
      const info = await this.#leaderInfo(stream, subjectFilter)
      this.leaderContact.onAnswer()
      return info
    } catch (error) {
      const isOutage = isRetryable(error) && !(error instanceof InterruptedError) && !this.signal.aborted
      if (isOutage && this.leaderContact.onFailure(sentAt, monotonic()))
        this.#logger.warn({ log: this.name, server, error }, NO_LEADER)
      throw error
    }
  }

  async #leaderInfo(stream: string, subjectFilter: string | undefined): Promise<StreamInfo> {
    const request = subjectFilter === undefined ? undefined : { subjects_filter: subjectFilter }
    const info = await this.interruptible(this.manager.streams.info(stream, request))
    const replicas = info.config.num_replicas
    if (replicas === 1 || (info.cluster?.leader && 2 * replicasInContact(info) > replicas)) return info
    throw new NoLeaderError(`Stream ${stream} has no leader`)
  }

  /**
   * Throws a retryable error while a former leader may still answer reads. For reads whose result cannot be verified.
   * Resolves with false if the stream does not exist.
   */
  async assertSoleLeader(stream: string): Promise<boolean> {
    const info = await this.findStream(stream)
    if (info === undefined) return false
    if (replicasInContact(info) >= info.config.num_replicas || leaderAgeMs(info) > FORMER_LEADER_MS) return true
    throw new NoLeaderError(`The former leader of stream ${stream} may still be answering`)
  }

  /** Like streamInfo(), but resolves with undefined if, and only if, the server says that the stream does not exist. */
  findStream(stream: string, subjectFilter?: string): Promise<StreamInfo | undefined> {
    return this.streamInfo(stream, subjectFilter).catch(error => {
      if (serverCode(error) !== STREAM_NOT_FOUND) throw error
      return undefined
    })
  }

  /** Subscribes until close(). Waits for a round trip, because the server reports a denial asynchronously. */
  async subscribe(subject: string, onMessage: (message: Msg) => void): Promise<Subscription> {
    this.signal.throwIfAborted()
    let denial: Error | undefined
    const subscription = this.connection.subscribe(subject, {
      callback: (error, message) => {
        if (error) denial = error
        else onMessage(message)
      },
    })
    onAbort(this.signal, () => subscription.unsubscribe())
    try {
      await this.watchSubscriptionLimit(this.#roundTrip())
      if (denial !== undefined) throw denial
      return subscription
    } catch (error) {
      subscription.unsubscribe()
      throw error
    }
  }

  /**
   * Rejects if the server refuses a subscription before `pending` settles. The server does not say which one, so
   * @nats-io/nats-core 3.4.0 reports that only as a connection status. A connection's first request also subscribes.
   */
  watchSubscriptionLimit<R>(pending: Promise<R>): Promise<R> {
    return this.#race(pending, reject => ({ onSubscriptionLimit: reject }))
  }

  #race<R>(pending: Promise<R>, createListener: (reject: (error: Error) => void) => ConnectionListener): Promise<R> {
    return new Promise((resolve, reject) => {
      const listeners = listenersOf(this.connection)
      const listener = createListener(reject)
      listeners.add(listener)
      pending.then(resolve, reject).finally(() => listeners.delete(listener))
    })
  }

  /** Resolves once the server's errors for everything sent so far have reached their handlers. */
  async #roundTrip(): Promise<void> {
    // @nats-io/nats-core 3.4.0 does not settle a pending flush() when the connection closes.
    await this.#race(this.connection.flush(), reject => ({ onClosed: () => reject(new ClosedConnectionError()) }))
    await nextTurn()
  }

  /** Sends an empty request. The client reports a denied publish only for requests. */
  async assertCanPublish(subject: string): Promise<void> {
    let denial: unknown
    this.connection.request(subject, '', { timeout: this.requestTimeoutMs }).catch(error => {
      if (isPermissionDenied(error)) denial = error
    })
    await this.#roundTrip()
    if (denial !== undefined) throw denial
  }

  /** Publishes a hint whose loss does not affect correctness. */
  notify(subject: string, payload: unknown): void {
    const { connection } = this
    if (!connection.isClosed() && !connection.isDraining()) connection.publish(subject, JSON.stringify(payload))
  }

  onConnectionClosed(onClosed: (cause: unknown) => void): void {
    this.#listen({ onClosed })
  }

  onReconnect(onReconnect: () => void): void {
    this.#listen({ onReconnect })
  }

  #listen(listener: ConnectionListener): void {
    const listeners = listenersOf(this.connection)
    listeners.add(listener)
    onAbort(this.signal, () => listeners.delete(listener))
  }

  /** Ends all retries and subscriptions. The connection stays open. */
  close(): void {
    this.#closed.abort(logClosed(this.name))
  }
}

/** Ignores a suffix such as `-RC.1`. */
function isOlder(version: string, minimum: string): boolean {
  const rank = (text: string) => text.split('.', 3).reduce((sum, part) => 1000 * sum + Number.parseInt(part, 10), 0)
  return rank(version) < rank(minimum)
}

function leaderAgeMs({ ts, cluster, created }: StreamInfo): number {
  return Date.parse(ts ?? '') - Date.parse(cluster?.leader_since ?? created)
}

/** How much longer a former leader can pass streamInfo(). A server that has voted for the new one may just have answered it. */
export function formerLeaderMs(info: StreamInfo): number {
  return Math.max(0, MAX_SILENCE_NS / 1e6 - Math.max(0, leaderAgeMs(info) || 0))
}

/** Includes the leader. `active` is the time since the last contact, or 0 if there was none. */
function replicasInContact({ cluster }: StreamInfo): number {
  return 1 + (cluster?.replicas ?? []).filter(({ active }) => active > 0 && active < MAX_SILENCE_NS).length
}

function listenersOf(connection: NatsConnection): Set<ConnectionListener> {
  const existing = connectionListeners.get(connection)
  if (existing !== undefined) return existing
  const listeners = new Set<ConnectionListener>()
  connectionListeners.set(connection, listeners)
  void connection.closed().then(cause => {
    for (const { onClosed } of listeners) onClosed?.(cause)
  })
  const watchStatus = async () => {
    for await (const status of connection.status()) {
      if (status.type === 'reconnect') for (const { onReconnect } of listeners) onReconnect?.()
      if (status.type === 'error' && isSubscriptionLimit(status.error))
        for (const { onSubscriptionLimit } of listeners) onSubscriptionLimit?.(status.error)
    }
  }
  void watchStatus()
  return listeners
}
