import { resolve } from 'node:path'
import { decodeData, encodeOwned } from '../codec/encodings/encoding.js'
import { structured } from '../codec/encodings/structured.js'
import { makeDirectory } from '../consumers/checkpoint-file.js'
import { parsePosition } from '../consumers/position.js'
import { WalError } from '../core/errors.js'
import { internalsOf, type WalInternals } from '../core/internals.js'
import { fileModeRule } from '../core/options.js'
import type { Encoding, Logger, WalReader } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, objectWith, rules, show, wrongType } from '../core/validate.js'
import { isMissing } from '../file-system/errno.js'
import { withFileMode } from '../file-system/file-mode.js'
import { withIoErrors } from '../file-system/io-error.js'
import { nodeFileSystem } from '../file-system/node.js'
import { removeFile } from '../file-system/remove-file.js'
import type { FileSystem } from '../file-system/types.js'
import { systemClock } from '../util/clock.js'
import {
  type Description,
  indexInName,
  isUnfinished,
  type Read,
  readSnapshot,
  snapshotName,
  writeSnapshot,
} from './snapshot-file.js'

/** Options of `snapshotStore`. */
export interface SnapshotStoreOptions<S> {
  /** Turns the state into bytes and back; its name is stored with each snapshot. Default `structured()`. */
  encoding?: Encoding<S>
  /** Mode of new files, as with `openWal`. Default 0o600. */
  fileMode?: number
  /** Is told of snapshots that are left out because they are damaged, or of another history. Default: silence. */
  logger?: Logger
  /** The FileSystem of walrus-wal/testing. Default: that of the machine. */
  fileSystem?: unknown
}

/** A snapshot as it is stored. */
export interface SnapshotInfo {
  /** Index of the last entry that the state takes into account. */
  readonly index: number
  /** The same in the log's history, for `consumer.seek({ position })`. */
  readonly position: string
  /** Path of its file. */
  readonly path: string
  /** Size of its file. */
  readonly bytes: number
  /** When it was saved, in milliseconds since the Unix epoch. */
  readonly savedAt: number
}
/** A snapshot with its state. */
export interface Snapshot<S> extends SnapshotInfo {
  readonly state: S
}

/**
 * States that were built from a log, each with the place in the log's history that it was built up to. One process at a time may save and
 * prune in a directory.
 */
export interface SnapshotStore<S> {
  /** Path of its directory. */
  readonly directory: string
  /**
   * Stores the state as it is behind an entry: the `index` of that entry, or the `position` of a consumer's chunk, which stands for the
   * entry as it was read, also if it is cut off meanwhile. The state is encoded at the call. Resolves once the entry and then the snapshot
   * are on stable storage; a crash leaves all of it or nothing. Rejects with WAL_INDEX_OUT_OF_RANGE, WAL_TRUNCATED (the entry is not, or no
   * longer, in the log), WAL_INVALID_ENTRY (the state cannot be encoded), WAL_IO, WAL_NO_SPACE.
   */
  save(log: WalReader<unknown>, at: number | string, state: S): Promise<SnapshotInfo>
  /**
   * The newest snapshot that the log still agrees with; undefined where there is none. Those are passed over, and the logger is told, that
   * are damaged, or were built from entries that the log does not have any more (`truncateAfter`, a power cut under a lax `sync`, a
   * restored copy). Go on with `log.replay({ from: snapshot.index + 1 })`, or `consumer.seek({ position })`. Rejects with WAL_TRUNCATED,
   * `lost: 'before'`, where entries behind it were removed meanwhile; WAL_MISMATCH (another encoding), WAL_INVALID_ENTRY, WAL_IO.
   */
  load(log: WalReader<unknown>): Promise<Snapshot<S> | undefined>
  /**
   * Keeps the newest `keep` (default 2) that the log agrees with, and removes the others, and what crashes have left. Resolves with the
   * paths that are gone.
   */
  prune(log: WalReader<unknown>, options?: { keep?: number }): Promise<string[]>
}

const storeRules = {
  encoding: objectWith('encode', 'decode'),
  fileMode: fileModeRule,
  logger: objectWith('debug', 'info', 'warn', 'error'),
  fileSystem: rules.fileSystem,
}
const pruneRules = { keep: integerOf(1) }

/**
 * Snapshots of what is built from a log, in a directory of their own, so that a start need not read the log from its beginning. The
 * directory is made with the first snapshot. Throws WAL_INVALID_OPTION, and a TypeError for a wrong type.
 */
export function snapshotStore<S>(directory: string, options: SnapshotStoreOptions<S> = {}): SnapshotStore<S> {
  checkArgument('snapshotStore()', 'directory', directory, rules.directory)
  checkOptions('snapshotStore()', options, storeRules)
  return new FileSnapshots(resolve(directory), options)
}

const DEFAULT_KEEP = 2

class FileSnapshots<S> implements SnapshotStore<S> {
  readonly directory: string
  readonly #fs: FileSystem
  readonly #encoding: Encoding<S>
  readonly #logger: Logger | undefined
  /** Saving and pruning go one after the other. */
  #queue: Promise<unknown> = Promise.resolve()

  constructor(
    directory: string,
    { encoding = structured<S>(), fileMode, logger, fileSystem }: SnapshotStoreOptions<S>,
  ) {
    this.directory = directory
    this.#encoding = encoding
    this.#logger = logger
    const fs = (fileSystem as FileSystem | undefined) ?? nodeFileSystem
    this.#fs = fileMode === undefined ? fs : withFileMode(fs, fileMode, () => undefined)
  }

  async save(log: WalReader<unknown>, at: number | string, state: S): Promise<SnapshotInfo> {
    const behind = behindOf('save()', log)
    const position = positionOf(behind, at)
    const bytes = encodeOwned(this.#encoding, state)
    const { index } = parsePosition(position)!
    await log.waitForDurable(index)
    if (!behind.consumers.agrees(position)) throw goneMeanwhile(log.directory, index)
    return this.#inTurn(() =>
      this.#write({ position, encoding: this.#encoding.name, savedAt: systemClock.now() }, bytes),
    )
  }

  async #write(description: Description, bytes: Uint8Array): Promise<SnapshotInfo> {
    const { position, savedAt } = description
    const { index } = parsePosition(position)!
    const path = `${this.directory}/${snapshotName(index, savedAt)}`
    await makeDirectory(this.#fs, this.directory)
    const size = await writeSnapshot(this.#fs, path, description, bytes)
    return { index, position, path, bytes: size, savedAt }
  }

  async load(log: WalReader<unknown>): Promise<Snapshot<S> | undefined> {
    const behind = behindOf('load()', log)
    return withIoErrors('reading the snapshots in', this.directory, async () => {
      for (const name of await this.#names()) {
        const path = `${this.directory}/${name}`
        const read = await this.#read(path, behind)
        if (read !== undefined) return this.#snapshot(path, read, log)
      }
      return undefined
    })
  }

  prune(log: WalReader<unknown>, options: { keep?: number } = {}): Promise<string[]> {
    return this.#inTurn(async () => {
      const behind = behindOf('prune()', log)
      checkOptions('prune()', options, pruneRules)
      const { keep = DEFAULT_KEEP } = options
      const removed: string[] = []
      let kept = 0
      for (const name of await this.#names()) {
        const path = `${this.directory}/${name}`
        if (kept < keep && (await this.#read(path, behind)) !== undefined) kept++
        else removed.push(path)
      }
      removed.push(...(await this.#list()).filter(isUnfinished).map(name => `${this.directory}/${name}`))
      const gone: string[] = []
      for (const path of removed) if (await removeFile(this.#fs, path)) gone.push(path)
      if (gone.length > 0) await this.#fs.syncDirectory(this.directory)
      return gone
    })
  }

  /** What is whole, and of a history that is the log's. */
  async #read(path: string, { consumers }: WalInternals): Promise<Whole | undefined> {
    const read: Read = await readSnapshot(this.#fs, path)
    if ('problem' in read) return this.#leaveOut(path, read.problem)
    if (consumers.agrees(read.description.position)) return read
    return this.#leaveOut(path, 'it was built from entries that are not, or no longer, part of the log')
  }

  #leaveOut(path: string, problem: string): undefined {
    this.#logger?.warn({ path }, `a snapshot is left out: ${problem}`)
  }

  #snapshot(path: string, { description, state }: Whole, log: WalReader<unknown>): Snapshot<S> {
    const { position, savedAt, encoding } = description
    const { index } = parsePosition(position)!
    if (encoding !== this.#encoding.name) {
      const message = `${path} was saved with the encoding '${encoding}', the store has '${this.#encoding.name}'. Give snapshotStore() that encoding, or remove the file.`
      throw new WalError('WAL_MISMATCH', message)
    }
    if (index + 1 < log.firstIndex) throw overtaken(path, index, log)
    const decoded = decodeData(this.#encoding, state, index, { index, term: 0, timestamp: savedAt, checksum: 0 })
    return { index, position, path, bytes: state.length, savedAt, state: decoded }
  }

  /** The newest first: by index, and of one index by time. */
  async #names(): Promise<string[]> {
    return (await this.#list())
      .filter(name => indexInName(name) !== undefined)
      .sort()
      .reverse()
  }

  async #list(): Promise<string[]> {
    try {
      return await this.#fs.list(this.directory)
    } catch (error) {
      if (isMissing(error)) return []
      throw error
    }
  }

  #inTurn<R>(work: () => Promise<R>): Promise<R> {
    const turn = this.#queue.then(() => withIoErrors('writing the snapshots in', this.directory, work))
    // Who asked for it is told; the queue only orders.
    this.#queue = turn.catch(() => undefined)
    return turn
  }
}

type Whole = Exclude<Read, { problem: string }>

function behindOf(call: string, log: WalReader<unknown>): WalInternals {
  const behind = typeof log === 'object' && log !== null ? internalsOf(log) : undefined
  if (behind === undefined) throw wrongType(`${call} takes a log that this package has opened, got ${show(log)}`)
  return behind
}

function positionOf({ log, consumers }: WalInternals, at: number | string): string {
  if (typeof at === 'string') {
    if (parsePosition(at) !== undefined) return at
    throw wrongType(`save() takes the position of a consumer's chunk, got ${show(at)}`)
  }
  checkArgument('save()', 'at', at, rules.index)
  const { firstIndex, committedIndex } = log
  if (at >= firstIndex - 1 && at <= committedIndex) return consumers.positionAt(at)
  const message = `save() takes the index of an entry that is committed, the log in ${log.name} has ${firstIndex} to ${committedIndex}; got ${at}.`
  throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index: at, firstIndex, lastIndex: committedIndex })
}

function goneMeanwhile(directory: string, index: number): WalError {
  const message = `The state behind entry ${index} was built from entries that are not, or no longer, part of the log in ${directory}. It was not saved: build it anew.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', index })
}

function overtaken(path: string, index: number, { firstIndex, directory }: WalReader<unknown>): WalError {
  const message = `${path} ends behind entry ${index}, but the log in ${directory} begins at ${firstIndex}: what lies between was removed. Build the state anew from another source.`
  const range = { firstIndex: index + 1, lastIndex: firstIndex - 1 }
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index: index + 1, ...range })
}
