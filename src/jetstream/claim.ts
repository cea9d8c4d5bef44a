import type { StreamInfo } from '@nats-io/jetstream'
import type { Msg, NatsConnection, Subscription } from '@nats-io/nats-core'
import { WalError } from '../core/errors.js'
import type { Logger } from '../core/types.js'
import { onAbort } from '../util/abort.js'
import { monotonic } from '../util/timers.js'
import { type ControlRecord, randomId, startEpoch } from './control.js'
import { isNoResponders, isOutOfSpace, isRetryable, STORE_FAILED, serverCode } from './errors.js'
import type { LogStream } from './log-stream.js'
import type { RetryLimit } from './session.js'
import { readState, type StoredState } from './stored-state.js'
import { StreamStore } from './stream-store.js'

export interface ClaimConfig {
  stream: LogStream
  encoding: string
  startIndex: number
  takeOver: boolean
  writer: ControlRecord['writer']
  messageBytes: number
  logger: Logger
  /** Another process wants to take over and asks this writer to send nothing for a while. */
  onYieldRequest: (durationMs: number) => void
}

export interface Claim {
  store: StreamStore
  /** Whether the previous writer shut down cleanly, or the log is new. */
  wasClean: boolean
  /** Answers liveness checks. A failed writer unsubscribes. */
  presence: Subscription
}

const LIVENESS_TIMEOUT_MS = 2000

/** The writers on each connection. With `noEcho`, they do not receive its liveness checks and yield requests. */
const localWriters = new WeakMap<NatsConnection, Map<Subscription, ClaimConfig>>()

/**
 * Makes this process the log's writer.
 *
 * 1. Read the log's state from the leader. With `takeOver: false`, stop if another writer is connected.
 * 2. Append a control record with a new epoch, on the condition that the stream has not changed. This fences the
 *    previous writer (see StreamStore). A crash before this step changes nothing. After it, the log has no writer.
 * 3. If the stream has changed, ask the current writer to hold its writes briefly, and start again. A busy writer would
 *    otherwise win every race. Only progress depends on its cooperation, not safety.
 */
export function claimLog(config: ClaimConfig, limit: RetryLimit): Promise<Claim> {
  const { session } = config.stream
  const attempt = async (signal: AbortSignal) => {
    const startedAt = monotonic()
    try {
      return await tryClaim(config, { ...limit, signal })
    } catch (error) {
      const hasLostRace = error instanceof WalError && (error.fenced || error.code === 'WAL_OUTCOME_UNKNOWN')
      if (signal.aborted || !(hasLostRace || isRetryable(error))) throw error
      // Covers the backoff and the next attempt.
      if (config.takeOver) requestYield(config.stream, Math.ceil(1000 + 2 * (monotonic() - startedAt)))
      throw hasLostRace ? new Error('Another writer keeps changing the stream') : error
    }
  }
  return session.retry('opening', attempt, limit).catch(cause => {
    const subject = config.stream.unansweredSubject
    if (subject === undefined || limit.signal?.aborted || cause.code !== 'WAL_IO' || !isRetryable(cause.cause))
      throw cause
    // A leaf node connection or an account import drops a denied message without an error.
    const message = `No response to a write on ${subject} while opening ${session.name}. Check that the stream has a leader, and that leaf node permissions and account imports allow this subject.`
    throw new WalError('WAL_IO', message, { cause: cause.cause })
  })
}

async function tryClaim(config: ClaimConfig, limit: RetryLimit): Promise<Claim> {
  const { stream, encoding, writer } = config
  const { session, subjects } = stream
  const info = await stream.info()
  const state = (await readState(stream, info)) ?? emptyState(config)
  const previous = state.control
  if (previous.encoding !== encoding) {
    const message = `${session.name} uses encoding '${previous.encoding}', not '${encoding}'. Open it with the stored encoding.`
    throw new WalError('WAL_MISMATCH', message)
  }
  if (!config.takeOver && !previous.isClosed) await assertNoLiveWriter(stream, previous)
  const store = new StreamStore(stream, state, config.messageBytes, config.logger)
  const change = {
    writer,
    isClosed: false,
    epochs: startEpoch(previous.epochs, state.end.nextIndex),
    fenceSeq: previous.isClosed ? 0 : state.lastSeq + previous.writer.maxInFlight + 1,
  }
  // Subscribe first, so that there is no moment at which the new writer appears dead.
  const presence = await session.subscribe(subjects.writer, message => handleWriterMessage(message, config))
  try {
    limit.signal?.throwIfAborted()
    await store.publishControl(change, limit).catch(async error => {
      if (!isOutOfSpace(error) || !(state.isParked || (await canFreeSpace(stream, info, error)))) throw error
      await store.parkControl(change, limit)
    })
    const writers = localWriters.get(session.connection) ?? new Map<Subscription, ClaimConfig>()
    localWriters.set(session.connection, writers.set(presence, config))
    onAbort(session.signal, () => writers.delete(presence))
    return { store, presence, wasClean: previous.isClosed }
  } catch (error) {
    presence.unsubscribe()
    throw error
  }
}

/** The writers of the stream that share its connection and have not failed. */
function findLocalWriters({ session, subjects }: LogStream): ClaimConfig[] {
  return [...(localWriters.get(session.connection) ?? [])]
    .filter(([presence]) => presence.getSubject() === subjects.writer && !presence.isClosed())
    .map(([, config]) => config)
}

function requestYield(stream: LogStream, durationMs: number): void {
  stream.session.notify(stream.subjects.writer, durationMs)
  for (const { onYieldRequest } of findLocalWriters(stream)) onYieldRequest(durationMs)
}

function handleWriterMessage(message: Msg, { writer, onYieldRequest }: ClaimConfig): void {
  if (message.reply) message.respond(writer.description)
  else onYieldRequest(Number(message.string()) || 0)
}

/** Whether truncating this log would help: it is at its own limit, or at least half the average stream size. */
async function canFreeSpace({ session }: LogStream, { state, config }: StreamInfo, error: unknown): Promise<boolean> {
  if (state.last_seq === 0) return false
  if (serverCode(error) === STORE_FAILED) return true
  const account = await session.manager.getAccountInfo().catch(() => undefined)
  // With tiered limits, only streams with the same replica count share a quota.
  const usage = account?.tiers?.[`R${config.num_replicas}` as keyof typeof account.tiers] ?? account
  return usage === undefined || 2 * state.bytes * config.num_replicas >= usage.storage / usage.streams
}

async function assertNoLiveWriter(stream: LogStream, { writer }: ControlRecord): Promise<void> {
  const { session, subjects } = stream
  const { connection, timeoutMs } = session
  const isLocal = findLocalWriters(stream).length > 0
  let finding = 'is still alive'
  try {
    if (!isLocal)
      await connection.request(subjects.writer, '', { timeout: Math.min(LIVENESS_TIMEOUT_MS, timeoutMs / 2) })
  } catch (error) {
    if (isNoResponders(error)) return
    if (!isRetryable(error)) throw error
    // A writer that is too busy to respond cannot be told apart from a wildcard subscriber.
    finding = `may still be alive: a client subscribes to ${subjects.writer} but did not respond`
  }
  const message = `The writer of ${session.name} (${writer.description}) ${finding}. Close it first, or set takeOver: true.`
  throw new WalError('WAL_LOCKED', message)
}

function emptyState({ encoding, startIndex, writer }: ClaimConfig): StoredState {
  const end = { nextIndex: startIndex, lastTerm: 0, maxTimestamp: -Number.MAX_VALUE, offset: 0 }
  const control: ControlRecord = {
    revision: 0,
    logId: randomId() + randomId(),
    encoding,
    firstIndex: startIndex,
    firstSeq: 1,
    firstOffset: 0,
    end,
    truncations: [],
    resetCount: 0,
    epochs: [],
    fenceSeq: 0,
    writer,
    isClosed: true,
  }
  const controlRange = { firstSeq: 0, lastSeq: 0 }
  return {
    control,
    published: control,
    controlRange,
    lastSeq: 0,
    end,
    isTorn: false,
    isParked: false,
    parkedSubject: undefined,
  }
}
