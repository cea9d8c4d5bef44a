import { decodeState, encodeState } from '../codec/encodings/state.js'
import { structured } from '../codec/encodings/structured.js'
import { deserialize, serialize } from '../codec/encodings/structured-format.js'
import type { File, FileSystem } from '../common/backend/file-system.js'
import type { SnapshotMetadata } from '../common/backend/snapshot-medium.js'
import type { StateCache, StateCode, StoredState } from '../common/backend/state-cache.js'
import { findVersion, findVersions } from '../common/deletions.js'
import { asCopy } from '../common/encoding-context.js'
import { formatPosition, lossAt, parsePosition, positionAt } from '../common/position.js'
import { sizes } from '../common/tuning.js'
import type { Encoding } from '../common/types/entries.js'
import type { Logger } from '../common/types/opening.js'
import { ignoreAbsent, ignoreMissing } from '../file-system/errno.js'
import { assertNotLinked } from '../file-system/linked-directory.js'
import { removeFile } from '../file-system/remove-file.js'
import { renameFile } from '../file-system/rename.js'
import { syncDirectory } from '../file-system/sync-directory.js'
import { createTempFile } from '../file-system/temp-file.js'
import { writeFully } from '../file-system/transfer.js'
import { STATES_NAME } from '../segments/model/name.js'
import { encodeSnapshot, readSnapshot } from '../segments/snapshots/snapshot-file.js'
import type { SegmentStore } from '../segments/writing/segment-store.js'
import { builtin } from '../util/builtins.js'
import type { Clock } from '../util/clock.js'
import { bestEffort, orUndefined, settled, withClosing } from '../util/promises.js'
import type { FileKeyIndex } from './keys/key-index.js'
import { forEachDeletedKey } from './reading/deletion-search.js'
import type { DiskUsage } from './retention/disk-usage.js'
import type { FileWriter } from './writing/file-writer.js'

export interface StateFilesHost {
  fs: FileSystem
  clock: Clock
  logger: Logger
  store: Pick<SegmentStore, 'directory' | 'logId' | 'epochs' | 'ownership'>
  writer: Pick<FileWriter<never>, 'failure' | 'status' | 'watermarks'>
  keyIndex: FileKeyIndex
  usage: Pick<DiskUsage, 'maxBytes'>
  /** Whether the directory existed when the log was opened. */
  exists: boolean
  /** After a crash, it is unknown which files were checked. */
  isRecovered: boolean
}

/** The history that a state was built from. */
interface Origin extends Omit<StoredState, 'state' | 'lastIndex'>, Pick<SnapshotMetadata, 'position'> {
  key: string
}

interface PendingWrite {
  code: StateCode
  origin: Origin
  state: unknown
}

/** The least time between two writes of one file. It grows with the size, because serializing blocks the event loop. */
const MIN_PAUSE_MS = 250
const BYTES_PER_PAUSE_MS = 1000
/** How long after a deletion or truncation the stale files are removed. The delay lets many of those share a pass. */
const SWEEP_DELAY_MS = 5000

const HASH_DIGITS = 32
const TEMPORARY_NAME = 'state.tmp'
/** Any other name in the directory is not ours, and is left alone. */
const OWN_NAME = /^([0-9a-f]{32}-[0-9a-f]{32}|state(~\d+)?\.tmp)$/

function hash(text: string): string {
  return builtin('crypto').createHash('sha256').update(text).digest('hex').slice(0, HASH_DIGITS)
}

function fileName({ name }: StateCode, key: string): string {
  return `${hash(key)}-${hash(name)}`
}

/**
 * Whether a state that V8 can serialize is read back unchanged. Reading all of it back would take three times as long as
 * serializing it, so this looks through the containers that V8 preserves, and tries only the other objects.
 */
function survivesStoring(state: unknown): boolean {
  const others: object[] = []
  // The loop also visits what it adds, and each object once.
  const objects = new Set<object>()
  const add = (value: unknown) => typeof value === 'object' && value !== null && objects.add(value)
  add(state)

  for (const object of objects) {
    const prototype = Object.getPrototypeOf(object)
    if (Object.getOwnPropertySymbols(object).length > 0) {
      others.push(object)
    } else if (prototype === Array.prototype && Array.isArray(object)) {
      for (const element of Object.values(object)) add(element)
    } else if (prototype === Object.prototype || prototype === null) {
      for (const name of Object.keys(object)) {
        const { get, set, value } = Object.getOwnPropertyDescriptor(object, name)!
        // A getter would be stored as the value that it has now.
        if (get || set) return false
        add(value)
      }
    } else if ((prototype === Map.prototype || prototype === Set.prototype) && Object.keys(object).length === 0) {
      for (const key of (object as Set<unknown>).keys()) add(key)
      for (const value of (object as Set<unknown>).values()) add(value)
    } else {
      others.push(object)
    }
  }
  return builtin('util').isDeepStrictEqual(deserialize(serialize(others)), others)
}

/** The encoding of a program can lose more than V8 does, as json() does with a Date. It gets a copy, which it may modify. */
function survivesEncoding(state: unknown, encoding: Encoding<unknown>, bytes: Uint8Array): boolean {
  const decoded = decodeState(encoding, Buffer.from(bytes), { index: 0, timestamp: 0 })
  return builtin('util').isDeepStrictEqual(decoded, state)
}

/**
 * The cache behind the `snapshots` option of aggregates(): one file for each name and key, in the log's directory.
 *
 * A file is never synced, so a crash can leave it missing, torn, old, or ahead of the log. Nothing depends on its
 * removal either. Instead, every use verifies its checksum and compares its origin with the log.
 *
 * Erasure does depend on removal, and rests on two rules:
 *
 * - Writes and removals run one at a time, and a write checks its origin when its turn comes. So once erase() has run,
 *   no state from before a deletion can reach the disk.
 * - A file is replaced by a rename and never overwritten. So syncing the directory is enough to keep power loss from
 *   bringing back an earlier state of a file that erase() has kept.
 */
export class StateFiles implements StateCache {
  readonly #host: StateFilesHost
  readonly #directory: string
  #mayHaveFiles: boolean
  #isClosed = false
  #queue: Promise<unknown> = Promise.resolve()
  readonly #loads = new Set<Promise<unknown>>()
  /** The newest unwritten state of each file. */
  readonly #pending = new Map<string, PendingWrite>()
  /** The files that were written recently, with the functions that cancel their timers. */
  readonly #pauses = new Map<string, () => void>()
  /** The files of the keys that were deleted up to this index are gone. Undefined if any file may be stale. */
  #sweptIndex: number | undefined
  /** The log's first index at the last sweep. */
  #sweptFirstIndex: number
  /** `Origin.firstIndex` of each file that this process has written or checked. */
  readonly #firstIndexes = new Map<string, number>()
  #cancelSweep: (() => void) | undefined
  readonly #warnings = new Set<string>()

  constructor(host: StateFilesHost) {
    this.#host = host
    this.#directory = `${host.store.directory}/${STATES_NAME}`
    this.#mayHaveFiles = host.exists
    this.#sweptIndex = host.writer.watermarks.committedIndex
    this.#sweptFirstIndex = host.writer.watermarks.firstIndex

    // aggregates() refuses a log with retention, so files from before would only take space beyond `maxBytes`.
    if (host.exists && host.usage.maxBytes < Infinity) this.#inBackground(() => this.#removeAll())
    if (host.isRecovered) this.entriesRemoved('tail')
  }

  // ---- Reading

  async load(code: StateCode, key: string): Promise<StoredState | undefined> {
    if (this.#isClosed) return undefined
    const loading = orUndefined(this.#load(code, key))
    this.#loads.add(loading)
    return loading.finally(() => this.#loads.delete(loading))
  }

  async #load(code: StateCode, key: string): Promise<StoredState | undefined> {
    await assertNotLinked(this.#host.fs, this.#directory)
    const file = await this.#readCurrent(fileName(code, key))
    if (file?.origin.key !== key || file.origin.revision !== this.#revisionOf(code)) return undefined

    const { encoding = structured() } = code
    if (file.origin.encoding !== encoding.name) return undefined

    const { version, firstVersion, firstIndex, position, savedAt } = file.origin
    const lastIndex = parsePosition(position)!.index
    const state = decodeState(encoding, file.state, { index: lastIndex, timestamp: savedAt })
    return { state, version, firstVersion, firstIndex, lastIndex }
  }

  /** Includes the name, so that a file is not used under another one. */
  #revisionOf({ name, source }: StateCode): string {
    return hash(JSON.stringify([name, source]))
  }

  /** Resolves with undefined if the file is corrupt or stale. */
  async #readCurrent(name: string) {
    const file = await readSnapshot(this.#host.fs, `${this.#directory}/${name}`, sizes.stateFileMaxBytes)
    if ('problem' in file) return undefined

    const origin = file.metadata as SnapshotMetadata & Origin
    const isCurrent = origin.logId === this.#host.store.logId && (await this.#isCurrent(origin))
    return isCurrent ? { origin, state: file.state } : undefined
  }

  /** Whether a replay of the key would begin with exactly the entries that the state was built from. */
  #isCurrent(origin: Origin): Promise<boolean> {
    const { keyIndex, store, writer } = this.#host
    const position = parsePosition(origin.position)!
    return keyIndex.query(() => {
      const range = { firstIndex: writer.watermarks.firstIndex, lastIndex: writer.watermarks.committedIndex }
      return (
        origin.firstIndex >= range.firstIndex &&
        findVersion(keyIndex, origin.key, range, origin.version) === position.index &&
        findVersions(keyIndex, origin.key, range).first === origin.firstVersion &&
        lossAt(position, store.epochs) === undefined
      )
    })
  }

  // ---- Writing

  save(code: StateCode, key: string, { state, version, firstVersion, firstIndex, lastIndex }: StoredState): void {
    if (this.#isClosed) return

    let position: string
    try {
      position = formatPosition(positionAt(lastIndex, this.#host.store.epochs))
    } catch (error) {
      this.#warn(code, error)
      return
    }

    const name = fileName(code, key)
    const isScheduled = this.#pending.has(name) || this.#pauses.has(name)
    this.#pending.set(name, { code, state, origin: { key, version, firstVersion, firstIndex, position } })
    if (!isScheduled) this.#schedule(name)
  }

  #schedule(name: string): void {
    void this.#enqueue(async () => {
      const write = this.#pending.get(name)
      if (write === undefined) return
      this.#pending.delete(name)
      this.#pause(name, MIN_PAUSE_MS)
      await this.#write(name, write).catch(error => this.#warn(write.code, error))
    })
  }

  /** Holds back the next write of a file. */
  #pause(name: string, delayMs: number): void {
    if (this.#isClosed) return
    const resume = () => {
      this.#pauses.delete(name)
      if (this.#pending.has(name)) this.#schedule(name)
    }
    this.#pauses.get(name)?.()
    this.#pauses.set(name, this.#host.clock.setTimer(resume, delayMs))
  }

  /** Queues the writes that are held back. */
  #flush(): void {
    for (const cancel of this.#pauses.values()) cancel()
    this.#pauses.clear()
    for (const name of this.#pending.keys()) this.#schedule(name)
  }

  async #write(name: string, { code, origin, state }: PendingWrite): Promise<void> {
    const { fs, clock, store, writer } = this.#host
    // A paused log needs all the space that becomes free.
    if (writer.status === 'paused' || writer.failure !== undefined || !(await this.#isCurrent(origin))) return

    const { encoding = structured() } = code
    // A state that is too deep to be read costs only a replay, so the limit on depth does not apply.
    const serialized = asCopy(() => encodeState(encoding, state))
    this.#pause(name, MIN_PAUSE_MS + serialized.length / BYTES_PER_PAUSE_MS)
    if (!survivesStoring(state))
      throw new TypeError(
        'The state would change if it were stored. Use plain data, without class instances or getters',
      )
    if (code.encoding !== undefined && !survivesEncoding(state, encoding, serialized))
      throw new TypeError(
        `The encoding '${encoding.name}' would change the state. Use one that keeps it, such as structured()`,
      )

    const metadata = { logId: store.logId, revision: this.#revisionOf(code), encoding: encoding.name, ...origin }
    const content = encodeSnapshot({ ...metadata, savedAt: clock.now() }, serialized)
    if (content.length > sizes.stateFileMaxBytes)
      throw new Error(`The state needs ${content.length} bytes, but at most ${sizes.stateFileMaxBytes} are stored`)

    await store.ownership.assertIfDue()
    const file = await this.#createTemporary()
    try {
      await withClosing(file, () => writeFully(file, content, 0))
      await renameFile(fs, file.path, `${this.#directory}/${name}`)
    } catch (error) {
      await bestEffort(removeFile(fs, file.path)) // erase() removes it too.
      throw error
    }
    this.#firstIndexes.set(name, origin.firstIndex)
    // Entries that were committed during the write may have deleted the key.
    this.committed()
  }

  async #createTemporary(): Promise<File> {
    const { fs } = this.#host
    const path = `${this.#directory}/${TEMPORARY_NAME}`
    await assertNotLinked(fs, this.#directory)
    this.#mayHaveFiles = true
    const file = await createTempFile(fs, path).catch(ignoreMissing)
    if (file !== undefined) return file

    // An operator may delete the directory at any time.
    this.#firstIndexes.clear()
    await fs.createDirectory(this.#directory)
    return createTempFile(fs, path)
  }

  /** Once for each name and kind of error, because the same write is tried again and again. */
  #warn({ name }: StateCode, error: unknown): void {
    const { logger, store } = this.#host
    const kind = `${name} ${(error as NodeJS.ErrnoException | undefined)?.code}`
    if (this.#warnings.has(kind)) return
    this.#warnings.add(kind)
    logger.warn(
      { directory: store.directory, snapshots: name, error },
      'cannot store a state, loads will replay the key',
    )
  }

  // ---- Removing stale files

  /** Called after each commit. */
  committed(): void {
    if (this.#mayHaveFiles) this.#sweepSoon()
  }

  /** Called after retention or a truncation. Removing the tail can make any file stale. */
  entriesRemoved(side: 'head' | 'tail'): void {
    if (side === 'tail') this.#sweptIndex = undefined
    if (this.#mayHaveFiles) this.#sweepSoon()
  }

  #sweepSoon(): void {
    if (this.#isClosed) return
    this.#cancelSweep ??= this.#host.clock.setTimer(() => {
      this.#cancelSweep = undefined
      this.#inBackground(() => this.#sweep())
    }, SWEEP_DELAY_MS)
  }

  /**
   * Removes the files that have become stale since the last call. If it can, it reads only those of deleted keys, and
   * after a head truncation those whose first entry is gone or unknown. The latter include the files of keys whose
   * deletion was itself truncated, because a deletion follows the entries that it deletes.
   */
  async #sweep(): Promise<void> {
    const { keyIndex, writer } = this.#host
    const { firstIndex, committedIndex: lastIndex } = writer.watermarks
    const since = this.#sweptIndex
    const hasLostHead = firstIndex > this.#sweptFirstIndex
    if (!this.#mayHaveFiles || writer.failure !== undefined || (since === lastIndex && !hasLostHead)) return
    this.#sweptIndex = lastIndex
    this.#sweptFirstIndex = firstIndex

    try {
      if (since === undefined) return await this.#removeStale((await this.#list()) ?? [])

      const deleted = new Set<string>()
      const range = { firstIndex: Math.max(firstIndex, since + 1), lastIndex }
      await forEachDeletedKey(keyIndex, { range, isWanted: () => true }, key => {
        if (keyIndex.lastDeletion(key, range) !== undefined) deleted.add(hash(key))
      })
      const isSuspect = (name: string) =>
        deleted.has(name.slice(0, HASH_DIGITS)) || (hasLostHead && (this.#firstIndexes.get(name) ?? 0) < firstIndex)
      const names = ((deleted.size > 0 || hasLostHead) && (await this.#list())) || []
      await this.#removeStale(names.filter(isSuspect))
    } catch (error) {
      this.#sweptIndex = undefined
      throw error
    }
  }

  /** Durably removes every file that may hold deleted or truncated data, whichever program wrote it. */
  erase(signal: AbortSignal): Promise<void> {
    this.#flush()
    return this.#enqueue(async () => {
      const names = await this.#list()
      if (names === undefined) return
      await this.#removeStale(names, signal)
      // Also if nothing was removed now, because earlier renames and removals were not synced.
      await syncDirectory(this.#host.fs, this.#directory)
    })
  }

  async #removeStale(names: readonly string[], signal?: AbortSignal): Promise<void> {
    for (const name of names) {
      signal?.throwIfAborted()
      // A file that cannot be read may hold anything.
      const kept = name.endsWith('.tmp') ? undefined : await orUndefined(this.#readCurrent(name))
      if (kept === undefined) await this.#remove(name)
      else this.#firstIndexes.set(name, kept.origin.firstIndex)
    }
  }

  async #removeAll(): Promise<void> {
    for (const name of (await this.#list()) ?? []) await this.#remove(name)
  }

  async #remove(name: string): Promise<void> {
    await this.#host.store.ownership.assertIfDue()
    await removeFile(this.#host.fs, `${this.#directory}/${name}`)
    this.#firstIndexes.delete(name)
  }

  /** Resolves with undefined if there is no directory. */
  async #list(): Promise<string[] | undefined> {
    await assertNotLinked(this.#host.fs, this.#directory)
    const names = await this.#host.fs.list(this.#directory).catch(ignoreAbsent)
    return names?.filter(name => OWN_NAME.test(name)).sort()
  }

  // ---- The queue

  #enqueue(job: () => Promise<void>): Promise<void> {
    const result = this.#queue.then(job)
    this.#queue = settled(result)
    return result
  }

  #inBackground(job: () => Promise<void>): void {
    const { logger, store } = this.#host
    this.#enqueue(job).catch(error =>
      logger.warn({ directory: store.directory, error }, 'cannot clean up stored states'),
    )
  }

  /** Finishes the writes and removals that are due. Afterward, nothing accesses the directory. Never rejects. */
  async close(): Promise<void> {
    this.#isClosed = true
    this.#cancelSweep?.()
    this.#flush()
    this.#inBackground(() => this.#sweep())

    await Promise.all(this.#loads)
    // A job can queue others.
    for (let last: unknown; last !== this.#queue; await last) last = this.#queue
  }
}
