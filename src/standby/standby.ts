import { dirname, resolve } from 'node:path'
import type { ConnectionOptions } from 'node:tls'
import { follow } from '../api/follow.js'
import { fileSystemFor, openWal } from '../api/open.js'
import { builtIn } from '../codec/encodings/built-in.js'
import { bytes } from '../codec/encodings/encoding.js'
import { COPY_SOURCE } from '../core/capabilities.js'
import { WalError } from '../core/errors.js'
import { type FollowEncoding, fileModeRule, resolveOptions } from '../core/options.js'
import type { Encoding, Logger, Wal } from '../core/types.js'
import {
  checkArgument,
  checkOptions,
  integerOf,
  invalidOption,
  objectWith,
  oneOf,
  optionsOf,
  rules,
} from '../core/validate.js'
import { bareOf } from '../file-system/file-mode.js'
import { withIoErrors } from '../file-system/io-error.js'
import { nodeFileSystem } from '../file-system/node.js'
import type { FileSystem } from '../file-system/types.js'
import type { CopySource } from '../log/replicas/copy-source.js'
import { assertMatches } from '../segments/recovery/open-store.js'
import { takeLock } from '../segments/writing/lock.js'
import { type Clock, systemClock } from '../util/clock.js'
import { whileAwaited } from '../util/keep-alive.js'
import { addressText, parseAddress, type StandbyAddress } from './address.js'
import { CopyFiles } from './copy-files.js'
import { Fencer } from './fencer.js'
import { secretBytes } from './proof.js'
import { Replication, type ReplicationParts } from './replication.js'
import { secretRule } from './secret-rule.js'
import { StandbyReader } from './standby-reader.js'
import { StandbyState } from './standby-state.js'
import type { PromoteOptions, StandbyOptions, StandbyWal } from './types.js'

const CALL = 'standbyWal()'
/** How long the old writer is waited for before the new one is handed out; it is told later all the same. */
const TELL_MS = 500
const SILENT: Logger = { debug() {}, info() {}, warn() {}, error() {} }

const standbyRules = {
  secret: secretRule,
  tls: { must: 'be an object of TLS options', isType: (value: unknown) => typeof value === 'object' && value !== null },
  heartbeatMs: rules.duration,
  timeoutMs: rules.duration,
  retry: optionsOf({ minDelayMs: rules.duration, maxDelayMs: rules.duration }),
  onDiverged: oneOf('refuse', 'set-aside'),
  startTimeoutMs: rules.timeout,
  signal: rules.signal,
  readCacheBytes: integerOf(0),
  pollIntervalMs: integerOf(1),
  logger: objectWith('debug', 'info', 'warn', 'error'),
  fileMode: fileModeRule,
  fileSystem: rules.fileSystem,
  encoding: {
    must: "be an object with name, encode() and decode(), such as json(), or 'stored'",
    isType: (value: unknown) => typeof value === 'string' || typeof Object(value).decode === 'function',
    holds: (value: unknown) => typeof value !== 'string' || value === 'stored',
  },
}

/**
 * Keeps a copy of a log that is served elsewhere (`serveWal`) in `directory`: the same log, byte by byte, with its id, epochs, batches,
 * transactions and the positions of its consumers. Meanwhile it can be read as with `followWal`: what both the writer and the copy have on
 * stable storage. It connects again and again where the connection is lost, and never stands still without saying so: see
 * `replication.status()` and its events.
 *
 * Resolves once there is a log to read: at once where the directory holds one, also when its writer cannot be reached; the first attempt to
 * connect is waited for. Rejects with WAL_UNAUTHORIZED (another secret), WAL_MISMATCH (the directory holds another log), WAL_FENCED (it holds
 * entries that the log does not have), WAL_TIMEOUT (nothing there yet, and no writer to be reached), WAL_LOCKED, WAL_CORRUPT, WAL_IO,
 * WAL_INVALID_OPTION (no `secret`, and no certificate in `tls`); misuse by type is a TypeError.
 */
export function standbyWal<In, Out>(
  address: StandbyAddress,
  directory: string,
  options: StandbyOptions & { encoding: Encoding<In, Out> },
): Promise<StandbyWal<Out, In>>
export function standbyWal(
  address: StandbyAddress,
  directory: string,
  options: StandbyOptions & { encoding: 'stored' },
): Promise<StandbyWal<unknown, never>>
export function standbyWal(
  address: StandbyAddress,
  directory: string,
  options?: StandbyOptions & { encoding?: undefined },
): Promise<StandbyWal<Buffer, Uint8Array | string>>
export async function standbyWal(
  address: StandbyAddress,
  directory: string,
  options: StandbyOptions & { encoding?: FollowEncoding } = {},
): Promise<StandbyWal<unknown, never>> {
  checkArgument(CALL, 'directory', directory, rules.directory)
  checkOptions(CALL, options, standbyRules)
  const target = parseAddress(CALL, address, options.tls !== undefined)
  if (options.secret === undefined && options.tls?.cert === undefined && options.tls?.pfx === undefined)
    throw invalidOption(`${CALL} needs the option 'secret', or a certificate of its own in 'tls'`)
  const given = (options.fileSystem as FileSystem | undefined) ?? nodeFileSystem
  const fs = fileSystemFor(given, { fileMode: options.fileMode, logger: options.logger ?? SILENT })
  const path = await makeDirectory(fs, resolve(directory))
  return whileAwaited(new Opening({ fs, clock: systemClock, path, target }, options).open())
}

interface Place {
  fs: FileSystem
  clock: Clock
  path: string
  target: ReplicationParts['target']
}

/** Brings a standby up, and takes it down again where that fails half way. */
class Opening {
  readonly #place: Place
  readonly #options: StandbyOptions & { encoding?: FollowEncoding }
  readonly #logger: Logger
  readonly #undo: (() => Promise<void>)[] = []

  constructor(place: Place, options: StandbyOptions & { encoding?: FollowEncoding }) {
    this.#place = place
    this.#options = options
    this.#logger = options.logger ?? SILENT
  }

  async open(): Promise<StandbyWal<unknown, never>> {
    try {
      return await this.#open()
    } catch (error) {
      for (const undo of this.#undo.reverse()) await undo().catch(() => undefined)
      throw error
    }
  }

  async #open(): Promise<StandbyWal<unknown, never>> {
    const { fs, clock, path } = this.#place
    const { signal, encoding, readCacheBytes, pollIntervalMs, logger } = this.#options
    const lock = await takeLock({ fs, clock, directory: path, lock: undefined, timeoutMs: 0, signal })
    this.#undo.push(lock.release)
    const state = await withIoErrors('opening the standby in', path, () => StandbyState.open(fs, path))
    const files = new CopyFiles({ fs, clock, directory: path, logger: this.#logger })
    await withIoErrors('opening the copy in', path, () => files.open())
    const replication = new Replication(this.#replicationParts(state), files)
    this.#undo.push(() => replication.end('closed'))
    replication.start()
    await this.#untilThere(replication)
    const given = { readCacheBytes, pollIntervalMs, logger, encoding, fileSystem: this.#options.fileSystem }
    const release = async () => {
      try {
        await replication.end('closed')
        await state.close()
      } finally {
        await lock.release()
      }
    }
    const promotion = (options: PromoteOptions) =>
      this.#promotion({ replication, state, release: lock.release }, options)
    const { wal, log } = await follow(
      path,
      defined(given),
      clock,
      parts => new StandbyReader(parts, { replication, release, promotion }),
    )
    replication.onShown = mark => log.told(mark)
    replication.listened()
    return wal as unknown as StandbyWal<unknown, never>
  }

  #replicationParts(state: StandbyState): ReplicationParts {
    const { fs, clock, path: directory, target } = this.#place
    const { secret, tls, heartbeatMs = 1000, timeoutMs = 10_000, retry, onDiverged = 'refuse' } = this.#options
    return {
      ...{
        fs,
        clock,
        directory,
        target,
        tls: tls as ConnectionOptions | undefined,
        heartbeatMs,
        timeoutMs,
        onDiverged,
        state,
      },
      logger: this.#logger,
      secret: secret === undefined ? undefined : secretBytes(secret),
      retry: { minDelayMs: retry?.minDelayMs ?? 100, maxDelayMs: retry?.maxDelayMs ?? 10_000 },
    }
  }

  /** The first attempt to connect is waited for; without a log here, the first base as well. */
  async #untilThere(replication: Replication): Promise<void> {
    const { signal, startTimeoutMs = 30_000 } = this.#options
    const { clock, path, target } = this.#place
    let isLate = false
    const cancel = clock.setTimer(() => {
      isLate = true
      replication.look()
    }, startTimeoutMs)
    try {
      await replication.until(() => isLate || replication.hasTried, signal)
      refuseIfUnauthorized(replication)
      await replication.until(() => isLate || replication.files.exists || isRefused(replication), signal)
      refuseIfUnauthorized(replication)
    } finally {
      cancel()
    }
    if (replication.files.exists) return
    const message = `There is no log in ${path} yet, and within ${startTimeoutMs} ms none could be had from ${addressText(target)}. Is its writer served there?`
    throw new WalError('WAL_TIMEOUT', message, { cause: replication.error })
  }

  /** Refuses options that the log cannot be opened with while the copy still follows its writer; what it gives back does it. */
  #promotion({ replication, state, release }: Promoted, options: PromoteOptions): () => Promise<Wal<unknown, never>> {
    const { path, fs, clock } = this.#place
    const { ownManifest: manifest } = replication.files
    const { encoding: given, fileMode } = this.#options
    const stored = given === undefined || given === 'stored' ? builtIn(manifest!.encoding) : given
    const known = stored === undefined ? {} : { encoding: stored as Encoding<never, unknown> }
    const asked = { fileSystem: bareOf(fs), fileMode, ...known, ...options } as PromoteOptions
    const { format, encoding } = resolveOptions<never, unknown>(asked, bytes() as Encoding<never, unknown>)
    assertMatches({ directory: path, format, encoding: encoding.name }, manifest!)
    return async () => {
      await replication.end('promoted')
      await state.remove()
      await release()
      const wal = await openWal(path, asked as never)
      const source = (wal as unknown as { [COPY_SOURCE]: CopySource })[COPY_SOURCE]
      const fencer = new Fencer({
        ...this.#replicationParts(state),
        hello: { id: state.id, promoted: { logId: manifest!.logId, epoch: source.epochs.at(-1)! } },
      })
      wal.once('close', () => fencer.stop())
      await Promise.race([fencer.start(), pause(clock, TELL_MS)])
      return wal as unknown as Wal<unknown, never>
    }
  }
}

interface Promoted {
  replication: Replication
  state: StandbyState
  release: () => Promise<void>
}

function isRefused({ error }: Replication): boolean {
  return error instanceof WalError && error.code === 'WAL_UNAUTHORIZED'
}

function refuseIfUnauthorized(replication: Replication): void {
  if (isRefused(replication) && !replication.files.exists) throw replication.error
  if (replication.state === 'stopped') throw replication.error
}

function defined<T extends object>(given: T): T {
  return Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined)) as T
}

function pause(clock: Clock, delayMs: number): Promise<void> {
  return new Promise(done => void clock.setTimer(done, delayMs, { keepAlive: true }))
}

/** Creates what is missing of the path; new names are made durable one by one. */
async function makeDirectory(fs: FileSystem, path: string): Promise<string> {
  const make = async (at: string): Promise<void> => {
    if ((await fs.stat(at)) !== undefined) return
    const parent = dirname(at)
    if (parent !== at) await make(parent)
    await fs.createDirectory(at).catch(error => {
      if (error.code !== 'EEXIST') throw error
    })
    await fs.syncDirectory(parent)
  }
  await withIoErrors('opening', path, () => make(path))
  return (await fs.realPath?.(path)) ?? path
}
