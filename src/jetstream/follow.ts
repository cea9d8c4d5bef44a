import type { NatsConnection } from '@nats-io/nats-core'
import { WalReaderImpl } from '../api/reader.js'
import { builtIn } from '../codec/encodings/built-in.js'
import { bytes } from '../codec/encodings/encoding.js'
import { Consumers } from '../consumers/consumers.js'
import { WalError } from '../core/errors.js'
import { type FollowEncoding, followRules, resolveFollowOptions } from '../core/options.js'
import type { Encoding, FollowOptions, WalReader } from '../core/types.js'
import { checkArgument, checkOptions } from '../core/validate.js'
import { pauseOrAbort, systemClock } from '../util/clock.js'
import { monotonic, sleep } from '../util/timers.js'
import { StreamApi } from './api.js'
import { endConsumers, JetStreamCheckpoints } from './checkpoints.js'
import { checkServer, connectionRule } from './connection.js'
import { codeOf, engineFailure, isFinal, STREAM_NOT_FOUND, streamGone } from './errors.js'
import { JetStreamFollowerLog } from './follower-log.js'
import { readState, type StoredState } from './stored-state.js'
import { type LogNames, namesOf } from './subjects.js'
import { type Durability, supportOf } from './support.js'
import { verifyStream } from './verify-stream.js'
import { DEFAULT_READ_CACHE_BYTES, DEFAULT_REQUEST_TIMEOUT_MS, DEFAULT_TIMEOUT_MS, sharedRules } from './waits.js'

/** Options of `followJetStreamWal`. */
export interface FollowJetStreamOptions
  extends Pick<FollowOptions, 'readCacheBytes' | 'waitForLog' | 'signal' | 'logger'> {
  /** Milliseconds between looks at the stream where nothing is heard of the writer. Default 1,000. */
  pollIntervalMs?: number
  /** As in `openJetStreamWal`: with `'disk'` what is committed counts as durable. Default `'quorum'`. */
  durability?: Durability
  /** How long an answer to a read is waited for in all, in milliseconds. Default 60,000. */
  timeoutMs?: number
  /** How long one answer of a server is waited for, in milliseconds. Default 5,000. */
  requestTimeoutMs?: number
}

const DEFAULT_POLL_MS = 1000

const { fileSystem: _, ...shared } = followRules
const followJetStreamRules = {
  ...shared,
  ...sharedRules,
}

type Given = FollowJetStreamOptions & { encoding?: FollowEncoding }

/**
 * Opens a log in a stream of NATS JetStream for reading, beside its writer, wherever that runs. It shows what a majority of the servers has,
 * within milliseconds, and follows truncation and take-overs. Consumers keep their positions in the cluster, as those of the writer do.
 *
 * Rejects with WAL_NOT_FOUND (`waitForLog` waits for it), WAL_MISMATCH (another encoding; `bytes()` reads any, `'stored'` takes the one of
 * the stored name), WAL_CORRUPT, WAL_UNSUPPORTED_VERSION, WAL_IO, WAL_INVALID_OPTION; misuse by type is a TypeError.
 */
export function followJetStreamWal<In, Out>(
  connection: NatsConnection,
  name: string,
  options: FollowJetStreamOptions & { encoding: Encoding<In, Out> },
): Promise<WalReader<Out>>
export function followJetStreamWal(
  connection: NatsConnection,
  name: string,
  options: FollowJetStreamOptions & { encoding: 'stored' },
): Promise<WalReader<unknown>>
export function followJetStreamWal(
  connection: NatsConnection,
  name: string,
  options?: FollowJetStreamOptions & { encoding?: undefined },
): Promise<WalReader<Buffer>>
export async function followJetStreamWal(
  connection: NatsConnection,
  name: string,
  given: Given = {},
): Promise<WalReader<unknown>> {
  checkArgument('followJetStreamWal()', 'connection', connection, connectionRule)
  checkArgument('followJetStreamWal()', 'name', name, {
    must: 'be a string',
    isType: value => typeof value === 'string',
  })
  checkOptions('followJetStreamWal()', given, followJetStreamRules)
  checkServer(connection)
  const names = namesOf(name)
  const timeoutMs = given.requestTimeoutMs ?? DEFAULT_REQUEST_TIMEOUT_MS
  const apiOf = (stream: string) => new StreamApi({ connection, stream, timeoutMs, clock: systemClock })
  const state = await awaitState(apiOf(names.stream), names, given)
  const encoding = encodingFor(names, state.control.encoding, given.encoding ?? (bytes() as Encoding<never, unknown>))
  const checkpoints = new JetStreamCheckpoints(connection, names, {
    api: apiOf(names.checkpointStream),
    deadlineMs: given.timeoutMs ?? DEFAULT_TIMEOUT_MS,
    replicas: state.replicas,
  })
  await checkpoints.open()
  return compose({ connection, names, api: apiOf(names.stream), given, state, encoding, checkpoints })
}

interface Pieces {
  connection: NatsConnection
  names: LogNames
  api: StreamApi
  given: Given
  state: StoredState
  encoding: Encoding<never, unknown>
  checkpoints: JetStreamCheckpoints
}

function compose({ given, checkpoints, ...pieces }: Pieces): WalReader<unknown> {
  const { logger } = resolveFollowOptions(sharedOf(given), bytes() as Encoding<never, unknown>)
  const wal = new WalReaderImpl<unknown>({
    recoveryReport: { clean: true, discardedBytes: 0, copiedEntries: 0, removedFiles: [], durationMs: 0 },
    createLog: events => {
      const log: JetStreamFollowerLog<unknown> = new JetStreamFollowerLog<unknown>({
        ...{
          ...pieces,
          readCacheBytes: given.readCacheBytes ?? DEFAULT_READ_CACHE_BYTES,
          clock: systemClock,
          sleep,
          monotonic,
          events,
          logger,
        },
        supports: supportOf(given.durability ?? 'quorum'),
        isDurable: given.durability === 'disk',
        deadlineMs: given.timeoutMs ?? DEFAULT_TIMEOUT_MS,
        pollIntervalMs: given.pollIntervalMs ?? DEFAULT_POLL_MS,
        release: (): Promise<void> => endConsumers(consumers).finally(() => checkpoints.stop()),
      })
      const consumers: Consumers<unknown> = new Consumers<unknown>({
        log,
        history: log,
        clock: systemClock,
        store: checkpoints,
        storeIn: undefined,
        logger,
      })
      void pieces.connection.closed().then(cause => log.connectionClosed(connectionClosed(pieces.names, cause)))
      return { log, verify: asked => verifyStream(log, asked, monotonic), consumers }
    },
  })
  return wal as unknown as WalReader<unknown>
}

function sharedOf({ waitForLog, signal, readCacheBytes, logger }: Given): FollowOptions {
  const given = Object.entries({ waitForLog, signal, readCacheBytes, logger }).filter(
    ([, value]) => value !== undefined,
  )
  return Object.fromEntries(given)
}

function connectionClosed({ name }: LogNames, cause: unknown): WalError {
  return new WalError(
    'WAL_FAILED',
    `The connection of the log in ${name} was closed. Follow it again with another one.`,
    { cause },
  )
}

/** Where the log stands, once there is one. */
async function awaitState(api: StreamApi, names: LogNames, given: Given): Promise<StoredState & { replicas: number }> {
  const { waitForLog = false, signal, pollIntervalMs = DEFAULT_POLL_MS, timeoutMs = DEFAULT_TIMEOUT_MS } = given
  const until = monotonic() + timeoutMs
  for (;;) {
    signal?.throwIfAborted()
    const found = await firstLook(api, names, monotonic() > until)
    if (found !== undefined) return found
    if (!waitForLog && found === undefined) throw streamGone(names.name, undefined)
    await pauseOrAbort(systemClock, pollIntervalMs, signal)
  }
}

/** Undefined: there is no log yet. */
async function firstLook(
  api: StreamApi,
  names: LogNames,
  isOver: boolean,
): Promise<(StoredState & { replicas: number }) | undefined> {
  try {
    const info = await api.info()
    const state = await readState(api, names, info)
    return state && { ...state, replicas: info.config.num_replicas ?? 1 }
  } catch (error) {
    if (codeOf(error) === STREAM_NOT_FOUND) return undefined
    if (error instanceof WalError || isFinal(error) || isOver) throw engineFailure(names.name, 'following', error)
    await sleep(200)
    return firstLook(api, names, isOver)
  }
}

/** What the log's entries are decoded with. Throws WAL_MISMATCH. */
function encodingFor({ name }: LogNames, stored: string, asked: FollowEncoding): Encoding<never, unknown> {
  if (asked !== 'stored') {
    if (asked.name === stored || asked.name === bytes().name) return asked
    const message = `The log in ${name} was written with encoding '${stored}', not '${asked.name}'. Follow it with that one, or with bytes().`
    throw new WalError('WAL_MISMATCH', message)
  }
  const known = builtIn(stored)
  if (known !== undefined) return known
  throw new WalError(
    'WAL_MISMATCH',
    `The log in ${name} was written with encoding '${stored}', which is none of this package. Give that encoding, or bytes().`,
  )
}
