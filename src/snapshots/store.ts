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
import { pushAll } from '../util/arrays.js'
import { systemClock } from '../util/clock.js'
import {
  isTempFile,
  parseSnapshotIndex,
  type ReadResult,
  readSnapshot,
  type SnapshotMetadata,
  snapshotName,
  writeSnapshot,
} from './snapshot-file.js'

/** Options of `snapshotStore`. */
export interface SnapshotStoreOptions<S> {
  /** Serializes the state. Its name is stored in each snapshot. Default: `structured()`. */
  encoding?: Encoding<S> | undefined
  /** Permission bits of new files. Default: 0o600. */
  fileMode?: number | undefined
  /** Receives a warning for each snapshot that is skipped. Default: no logging. */
  logger?: Logger | undefined
  /** A file system from `walrus-wal/testing`. Default: the real file system. */
  fileSystem?: unknown
}

/** Describes a stored snapshot. */
export interface SnapshotInfo {
  /** Index of the last entry included in the state. */
  readonly index: number
  /** Position of that entry, for `consumer.seek({ position })`. */
  readonly position: string
  /** Path of the snapshot file. */
  readonly path: string
  /** File size in bytes. */
  readonly bytes: number
  /** When it was saved, in milliseconds since the Unix epoch. */
  readonly savedAt: number
}
/** A snapshot with its state. */
export interface Snapshot<S> extends SnapshotInfo {
  readonly state: S
}

/**
 * Stores state derived from a log together with the position it was built up to. Only one process at a time may save or
 * prune in a directory.
 */
export interface SnapshotStore<S> {
  /** Absolute path of the snapshot directory. */
  readonly directory: string
  /**
   * Saves `state` as of an entry. The state is encoded synchronously. Resolves once the entry and then the snapshot are
   * durable. A crash never leaves a partial snapshot.
   *
   * @param at The entry's index, or a consumer `position`. A position also detects that the entry was truncated and its
   * index reused.
   * @throws `WAL_INDEX_OUT_OF_RANGE` or `WAL_TRUNCATED` if the entry is not in the log, `WAL_INVALID_ENTRY` if the
   * state cannot be encoded, `WAL_IO`, `WAL_NO_SPACE`.
   */
  save(log: WalReader<unknown>, at: number | string, state: S): Promise<SnapshotInfo>
  /**
   * Returns the newest valid snapshot, or undefined. Continue with `log.replay({ from: snapshot.index + 1 })` or
   * `consumer.seek({ position })`.
   *
   * A snapshot is skipped with a warning if it is corrupt or includes entries that the log has lost through
   * `truncateAfter()`, power loss or a restore.
   *
   * @throws `WAL_TRUNCATED` with `lost: 'before'` if entries after the snapshot were deleted, `WAL_MISMATCH` if it has
   * another encoding, `WAL_INVALID_ENTRY`, `WAL_IO`.
   */
  load(log: WalReader<unknown>): Promise<Snapshot<S> | undefined>
  /**
   * Keeps the newest `keep` valid snapshots (default 2). Deletes the rest and any temporary files, and returns their
   * paths.
   */
  prune(log: WalReader<unknown>, options?: { keep?: number | undefined }): Promise<string[]>
}

const storeRules = {
  encoding: objectWith('encode', 'decode'),
  fileMode: fileModeRule,
  logger: objectWith('debug', 'info', 'warn', 'error'),
  fileSystem: rules.fileSystem,
}
const pruneRules = { keep: integerOf(1) }

/**
 * Creates a snapshot store, so that startup can load derived state instead of replaying the entire log. The directory
 * is created by the first save().
 *
 * @throws `WAL_INVALID_OPTION`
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
  /** Serializes save() and prune(). */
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
    const internals = requireInternals('save()', log)
    const position = resolvePosition(internals, at)
    const bytes = encodeOwned(this.#encoding, state)
    const { index } = parsePosition(position)!
    // A JetStream log may offer no guarantee beyond the commit.
    await (internals.log.supports.waitForDurable ? log.waitForDurable(index) : log.waitForCommit(index))
    if (!internals.consumers.isValidPosition(position)) throw divergedError(log.directory, index)
    return this.#enqueue(() =>
      this.#write({ position, encoding: this.#encoding.name, savedAt: systemClock.now() }, bytes),
    )
  }

  async #write(metadata: SnapshotMetadata, bytes: Uint8Array): Promise<SnapshotInfo> {
    const { position, savedAt } = metadata
    const { index } = parsePosition(position)!
    const path = `${this.directory}/${snapshotName(index, savedAt)}`
    await makeDirectory(this.#fs, this.directory)
    const size = await writeSnapshot(this.#fs, path, metadata, bytes)
    return { index, position, path, bytes: size, savedAt }
  }

  async load(log: WalReader<unknown>): Promise<Snapshot<S> | undefined> {
    const internals = requireInternals('load()', log)
    return withIoErrors('reading the snapshots in', this.directory, async () => {
      for (const name of await this.#names()) {
        const path = `${this.directory}/${name}`
        const read = await this.#read(path, internals)
        if (read !== undefined) return this.#snapshot(path, read, log)
      }
      return undefined
    })
  }

  prune(log: WalReader<unknown>, options: { keep?: number | undefined } = {}): Promise<string[]> {
    return this.#enqueue(async () => {
      const internals = requireInternals('prune()', log)
      checkOptions('prune()', options, pruneRules)
      const { keep = DEFAULT_KEEP } = options
      const obsolete: string[] = []
      let kept = 0
      for (const name of await this.#names()) {
        const path = `${this.directory}/${name}`
        if (kept < keep && (await this.#read(path, internals)) !== undefined) kept++
        else obsolete.push(path)
      }
      pushAll(
        obsolete,
        (await this.#list()).filter(isTempFile).map(name => `${this.directory}/${name}`),
      )
      const unlinked: string[] = []
      for (const path of obsolete) if (await removeFile(this.#fs, path)) unlinked.push(path)
      if (unlinked.length > 0) await this.#fs.syncDirectory(this.directory)
      return unlinked
    })
  }

  /** Returns undefined if the snapshot is corrupt or does not match the log's history. */
  async #read(path: string, { consumers }: WalInternals): Promise<IntactSnapshot | undefined> {
    const read: ReadResult = await readSnapshot(this.#fs, path)
    if ('problem' in read) return this.#skip(path, read.problem)
    if (consumers.isValidPosition(read.metadata.position)) return read
    return this.#skip(path, 'it includes entries that are not in the log')
  }

  #skip(path: string, problem: string): undefined {
    this.#logger?.warn({ path, reason: problem }, 'snapshot skipped')
  }

  #snapshot(path: string, { metadata, state, bytes }: IntactSnapshot, log: WalReader<unknown>): Snapshot<S> {
    const { position, savedAt, encoding } = metadata
    const { index } = parsePosition(position)!
    if (encoding !== this.#encoding.name) {
      const message = `${path} was saved with encoding '${encoding}', but the store uses '${this.#encoding.name}'. Pass the same encoding to snapshotStore(), or delete the file.`
      throw new WalError('WAL_MISMATCH', message)
    }
    if (index + 1 < log.firstIndex) throw gapError(path, index, log)
    const decoded = decodeData(this.#encoding, state, index, { index, term: 0, timestamp: savedAt, checksum: 0 })
    return { index, position, path, bytes, savedAt, state: decoded }
  }

  /** Snapshot file names, newest first. */
  async #names(): Promise<string[]> {
    return (await this.#list())
      .filter(name => parseSnapshotIndex(name) !== undefined)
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

  #enqueue<R>(work: () => Promise<R>): Promise<R> {
    const result = this.#queue.then(() => withIoErrors('writing the snapshots in', this.directory, work))
    // The caller receives the error; the queue only orders.
    this.#queue = result.catch(() => undefined)
    return result
  }
}

type IntactSnapshot = Exclude<ReadResult, { problem: string }>

function requireInternals(call: string, log: WalReader<unknown>): WalInternals {
  const internals = typeof log === 'object' && log !== null ? internalsOf(log) : undefined
  if (internals === undefined) throw wrongType(`${call} expects a log opened by walrus-wal, got ${show(log)}`)
  return internals
}

function resolvePosition({ log, consumers }: WalInternals, at: number | string): string {
  if (typeof at === 'string') {
    if (parsePosition(at) !== undefined) return at
    throw wrongType(`save() expects an index or a consumer position, got ${show(at)}`)
  }
  checkArgument('save()', 'at', at, rules.index)
  const { firstIndex, committedIndex } = log
  if (at >= firstIndex - 1 && at <= committedIndex) return consumers.positionAt(at)
  const message = `Cannot save a snapshot at index ${at}: it must be between ${firstIndex - 1} and ${committedIndex}, the last committed index of ${log.name}.`
  throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index: at, firstIndex, lastIndex: committedIndex })
}

function divergedError(directory: string, index: number): WalError {
  const message = `The snapshot at index ${index} was not saved: it includes entries that are not in the log in ${directory}. Rebuild the state from the log.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', index })
}

function gapError(path: string, index: number, { firstIndex, directory }: WalReader<unknown>): WalError {
  const message = `${path} ends at index ${index}, but the log in ${directory} starts at ${firstIndex}. The entries in between were deleted. Rebuild the state from a backup or another source.`
  const range = { firstIndex: index + 1, lastIndex: firstIndex - 1 }
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index: index + 1, ...range })
}
