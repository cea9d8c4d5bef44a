import { resolve } from 'node:path'
import type { File, FileSystem, Identity, OpenMode } from '../../common/backend/file-system.js'
import { Disk } from './simulation/disk.js'
import type { Call, Effect, FileHost } from './simulation/effect.js'
import { crashedError, errnoError, misuseError } from './simulation/errors.js'
import { ArmedFault, type SimulatedFault } from './simulation/faults.js'
import { SimulatedFile } from './simulation/file.js'
import type { FileNode } from './simulation/file-node.js'
import { isModifying, type SimulatedOperation } from './simulation/operation.js'
import { toSimulatedPath } from './simulation/path.js'
import { Random } from './simulation/random.js'

export interface SimulatedFileSystemOptions {
  /**
   * Seeds the simulation's own choices, such as which sectors a failed fsync wrote.
   * @defaultValue 0
   */
  seed?: number | undefined
  /**
   * Space for file contents in bytes, allocated in 4096-byte pages. A write that exceeds it is short, and the next one
   * fails with ENOSPC.
   * @defaultValue Unlimited
   */
  capacityBytes?: number | undefined
  /**
   * If false, opening a file for direct reads fails with EINVAL.
   * @defaultValue `true`
   */
  supportsDirect?: boolean | undefined
  /**
   * If false, a log calls fsync after each write instead of using O_DSYNC.
   * @defaultValue `true`
   */
  supportsDsync?: boolean | undefined
}

/**
 * An in-memory file system for crash tests. It models the page cache and the disk separately: a write is visible at
 * once but durable only after `sync()`, and a directory entry only after `syncDirectory()`. After `crash()`, each
 * unsynced 512-byte sector, file size and directory change may or may not have survived. Writes can therefore be lost,
 * reordered or torn, and unlinked files can reappear.
 *
 * Asynchronous operations complete in a later microtask, in call order, unless `slow` delays them. Initially only the
 * root directory exists. Errors have the shape of `node:fs` errors on Linux. There are two additional codes:
 * `SIM_CRASHED` for operations during or after a crash, and `SIM_MISUSE` if a buffer changes during its write or two
 * concurrent writes overlap.
 *
 * Paths are the same on every system. On Windows the drive is ignored, so `C:\log` is `/log`, also in operations and
 * in the paths that a log reports.
 *
 * @example
 * const fs = new SimulatedFileSystem()
 * const wal = await openWal('/log', { fileSystem: fs })
 * await wal.append('kept')
 * const rebooted = fs.crash({ seed: 42 })
 * const reopened = await openWal('/log', { fileSystem: rebooted })
 * @experimental
 */
export class SimulatedFileSystem implements FileSystem {
  /** Called at the start of each modifying operation. `crashImage()` called from here sees it in flight. */
  onOperation: ((operation: SimulatedOperation) => void) | undefined
  /** Delays an asynchronous operation until the returned promise settles. */
  slow: ((operation: SimulatedOperation) => Promise<void> | undefined) | undefined
  /** See {@link SimulatedFileSystemOptions.capacityBytes}. May be changed at any time. */
  capacityBytes: number
  readonly #options: SimulatedFileSystemOptions
  readonly #random: Random
  readonly #inFlight = new Set<Effect>()
  readonly #locks = new Set<number>()
  readonly #host: FileHost
  #disk = new Disk()
  #faults: ArmedFault[] = []
  #operations = 0
  #crashAt = Number.POSITIVE_INFINITY
  #crashed = false

  constructor(options: SimulatedFileSystemOptions = {}) {
    this.#options = options
    this.#random = new Random(options.seed ?? 0)
    this.capacityBytes = options.capacityBytes ?? Number.POSITIVE_INFINITY
    this.#host = {
      perform: (call, effect) => this.#perform(call, effect),
      performSync: (call, effect) => this.#performSync(call, effect),
      nextSequence: () => this.#disk.nextSequence(),
      freeBytes: disk => this.#freeBytes(disk),
    }
  }

  /** Number of modifying operations, including fsyncs, so far. Each is a distinct crash point. */
  get operations(): number {
    return this.#operations
  }

  /** Whether a power loss or kill has been simulated. */
  get crashed(): boolean {
    return this.#crashed
  }

  /** Schedules a power loss during the operation with this number. Call `crash()` afterward to get the result. */
  crashAt(operation: number): void {
    this.#crashAt = operation
  }

  /**
   * Simulates a power loss and returns the file system after the reboot. Seed 0 loses all unsynced changes, seed 1
   * keeps them all, and other seeds keep some. May be called again with other seeds. In-flight and later operations on
   * this instance reject with `SIM_CRASHED`.
   */
  crash(options: { seed: number }): SimulatedFileSystem {
    this.#crashed = true
    return this.crashImage(options)
  }

  /** Like `crash()`, but this instance keeps running, so one run can be checked at every operation. */
  crashImage(options: { seed: number }): SimulatedFileSystem {
    const disk = this.#disk.clone()
    for (const effect of this.#inFlight) ignoreConflict(() => (effect.powerLoss ?? effect.apply)(disk))
    disk.powerLoss(options.seed)
    return this.#withDisk(disk, options.seed)
  }

  /**
   * Simulates `kill -9` and returns the file system that the next process sees. Locks are released, and unsynced writes
   * remain visible but not durable. The seed decides which in-flight operations complete; writes may be partial.
   */
  kill(options: { seed: number } = { seed: 0 }): SimulatedFileSystem {
    this.#crashed = true
    return this.killImage(options)
  }

  /** Like `kill()`, but this instance keeps running. */
  killImage(options: { seed: number }): SimulatedFileSystem {
    const disk = this.#disk.clone()
    const random = new Random(options.seed)
    for (const effect of this.#inFlight) {
      if (effect.kill) ignoreConflict(() => effect.kill?.(disk, random))
      else if (random.chance(0.5)) ignoreConflict(() => effect.apply(disk))
    }
    return this.#withDisk(disk, options.seed)
  }

  /** Makes every completed change durable, like sync(2). Does not count as an operation. */
  syncAll(): void {
    this.#disk.syncAll()
  }

  /**
   * Fails the nth operation from now (1 is the next) that matches `fault.filter`. As on Linux, a failed fsync marks the
   * dirty pages clean: reads still return the lost data, and the next fsync succeeds.
   * @returns An object whose `fired` counts the operations that the fault has affected.
   */
  failNth(nth: number, fault: SimulatedFault = {}): { readonly fired: number } {
    const armed = new ArmedFault(nth, fault)
    this.#faults.push(armed)
    return armed
  }

  clearFaults(): void {
    this.#faults = []
  }

  /**
   * Simulates a failed background writeback: the file's unsynced data is lost, although reads still return it. With
   * `reported: 'next-sync'`, the next fsync fails once with EIO. With `'nobody'`, no fsync fails, as if an earlier
   * process had consumed the error.
   */
  failWriteBack(path: string, options: { reported: 'next-sync' | 'nobody' }): void {
    const file = this.#fileAt(path)
    file.failWriteBack(this.#random)
    file.unreportedError = options.reported === 'next-sync'
  }

  // The following helpers do not count as operations and ignore injected faults.

  /** Returns the contents of a file, including unsynced writes. */
  contents(path: string): Buffer {
    const file = this.#fileAt(path)
    const bytes = Buffer.alloc(file.size)
    file.read(bytes, 0, bytes.length, 0, false)
    return bytes
  }

  /** Durably creates or replaces a file. Use it to simulate corruption or a restored backup. */
  place(path: string, bytes: Uint8Array): void {
    this.#disk.place(path, bytes)
  }

  /** Durably removes a directory entry. */
  remove(path: string): void {
    this.#disk.remove(path)
  }

  /** Creates an entry that is neither a file nor a directory. Opening it fails with ELOOP, like a symbolic link. */
  placeOther(path: string): void {
    this.#disk.createOther(path)
  }

  /** Bytes allocated to file contents, in 4096-byte pages. */
  get usedBytes(): number {
    return this.#disk.usedBytes()
  }

  /** Number of open file handles and held locks. */
  get openFiles(): number {
    return this.#disk.openFiles()
  }

  // FileSystem implementation

  open(path: string, mode: OpenMode, options: { direct?: boolean; dsync?: boolean } = {}): Promise<File> {
    const flags = { direct: mode === 'read' && options.direct === true, dsync: options.dsync === true }
    const open = (disk: Disk) => this.#open(disk, path, mode, flags)
    const powerLoss = (disk: Disk) => void disk.createFile(path)
    const kind = mode === 'create' ? 'create' : 'open'
    return this.#perform({ kind, path, ...flags }, { apply: open, powerLoss, kill: maybeApply(powerLoss) })
  }

  resolvePath(path: string): string {
    return toSimulatedPath(resolve(path))
  }

  supportsDsync(): boolean {
    return this.#options.supportsDsync !== false
  }

  openSync(path: string, mode: 'read' | 'write' = 'read'): File {
    return this.#performSync({ kind: 'open', path }, { apply: disk => this.#open(disk, path, mode) })
  }

  list(directory: string): Promise<string[]> {
    return this.#perform({ kind: 'list', path: directory }, { apply: disk => disk.list(directory) })
  }

  /** Not counted as an operation, and exempt from faults. */
  listSync(directory: string): string[] {
    return this.#disk.list(directory)
  }

  stat(path: string): Promise<{ kind: 'file' | 'directory' | 'other'; size: number } | undefined> {
    return this.#perform({ kind: 'stat', path }, { apply: disk => stat(disk, path) })
  }

  identify(paths: readonly string[]): Promise<(Identity | undefined)[]> {
    const call = { kind: 'stat', path: paths[0] ?? '/' } as const
    return this.#perform(call, { apply: disk => paths.map(path => identityAt(disk, path)) })
  }

  createDirectory(path: string): Promise<void> {
    return this.#perform({ kind: 'createDirectory', path }, { apply: disk => disk.createDirectory(path) })
  }

  removeDirectory(path: string): Promise<void> {
    return this.#perform({ kind: 'unlink', path }, { apply: disk => disk.removeDirectory(path) })
  }

  rename(from: string, to: string): Promise<void> {
    return this.#perform({ kind: 'rename', path: from, to }, { apply: disk => disk.rename(from, to) })
  }

  unlink(path: string): Promise<void> {
    return this.#perform({ kind: 'unlink', path }, { apply: disk => disk.unlink(path) })
  }

  link(existing: string, path: string): Promise<void> {
    return this.#perform({ kind: 'link', path: existing, to: path }, { apply: disk => disk.link(existing, path) })
  }

  syncDirectory(directory: string): Promise<void> {
    const before = this.#disk.nextSequence()
    return this.#perform(
      { kind: 'syncDirectory', path: directory },
      {
        apply: disk => {
          const id = disk.directoryId(directory, 'fsync')
          disk.syncDirectory(id, before)
        },
        powerLoss: () => {},
        fail: disk => disk.failDirectorySync(disk.directoryId(directory, 'fsync')),
      },
    )
  }

  async lock(path: string, owner: string): Promise<{ release(): Promise<void> } | undefined> {
    const powerLoss = (disk: Disk) => void (disk.find(path) ?? disk.createFile(path))
    const apply = (disk: Disk) => this.#lock(disk, path, owner)
    const file = await this.#perform({ kind: 'lock', path }, { apply, powerLoss, kill: maybeApply(powerLoss) })
    if (!file) return undefined
    return { release: async () => this.#release(file, path) }
  }

  freeBytes(): Promise<number> {
    return Promise.resolve(Math.max(0, this.#freeBytes(this.#disk)))
  }

  isLocked(path: string): Promise<boolean> {
    const isHeld = (disk: Disk) => this.#locks.has(findIfExists(disk, path)?.id ?? Number.NaN)
    return this.#perform({ kind: 'stat', path }, { apply: isHeld })
  }

  async #perform<T>(call: Call, effect: Effect<T>): Promise<T> {
    const operation = this.#begin(call, effect)
    const fault = this.#matchFault(operation)
    try {
      await this.slow?.(operation)
    } finally {
      // After a crash, keep the operation in flight so that crash() can be called with other seeds.
      if (!this.#crashed) this.#inFlight.delete(effect)
    }
    if (this.#crashed) throw crashedError(call.path)
    return this.#finish(operation, effect, fault)
  }

  /** Blocking operations are in flight only during `onOperation`, and `slow` does not apply. */
  #performSync<T>(call: Call, effect: Effect<T>): T {
    const operation = this.#begin(call, effect)
    const fault = this.#matchFault(operation)
    if (this.#crashed) throw crashedError(call.path)
    this.#inFlight.delete(effect)
    return this.#finish(operation, effect, fault)
  }

  /** Every armed fault counts the operation. The first that fires is used. */
  #matchFault(operation: SimulatedOperation): ArmedFault | undefined {
    if (this.#faults.length === 0) return undefined
    return this.#faults.filter(armed => armed.fires(operation))[0]
  }

  #begin(call: Call, effect: Effect): SimulatedOperation {
    if (this.#crashed) throw crashedError(call.path)
    if (!isModifying(call.kind)) return numbered(call, 0)
    this.#assertNoOverlap(call.path, effect)
    const operation = numbered(call, ++this.#operations)
    this.#inFlight.add(effect)
    if (operation.number === this.#crashAt) this.#crashed = true
    else this.onOperation?.(operation)
    return operation
  }

  #finish<T>(operation: SimulatedOperation, effect: Effect<T>, armed: ArmedFault | undefined): T {
    if (!armed) return effect.apply(this.#disk)
    const { applied, shortWrite, shortRead } = armed.fault
    const length = operation.kind === 'write' ? shortWrite : operation.kind === 'read' ? shortRead : undefined
    if (length !== undefined && effect.short) return effect.short(this.#disk, length)
    if (applied) effect.apply(this.#disk)
    else if (!armed.fault.harmless) effect.fail?.(this.#disk, this.#random)
    throw armed.error(operation)
  }

  #assertNoOverlap(path: string, { range }: Effect): void {
    if (!range) return
    for (const { range: other } of this.#inFlight) {
      if (other?.file === range.file && other.from < range.to && range.from < other.to) {
        throw misuseError('concurrent writes overlap, so their order is undefined', path)
      }
    }
  }

  #withDisk(disk: Disk, seed: number): SimulatedFileSystem {
    const options = { ...this.#options, seed, capacityBytes: this.capacityBytes }
    const successor = new SimulatedFileSystem(options)
    successor.#disk = disk
    return successor
  }

  #open(disk: Disk, path: string, mode: OpenMode, { direct = false, dsync = false } = {}): File {
    if (direct && this.#options.supportsDirect === false) throw errnoError('EINVAL', 'open', path)
    const node = mode === 'create' ? disk.createFile(path) : disk.find(path)
    if (!node) throw errnoError('ENOENT', 'open', path)
    if (node.kind !== 'file') throw errnoError(node.kind === 'directory' ? 'EISDIR' : 'ELOOP', 'open', path)
    return new SimulatedFile(this.#host, { path, file: node, writable: mode !== 'read', direct, dsync })
  }

  #lock(disk: Disk, path: string, owner: string): FileNode | undefined {
    const node = disk.find(path) ?? disk.createFile(path)
    if (node.kind !== 'file') throw errnoError(node.kind === 'directory' ? 'EISDIR' : 'ELOOP', 'open', path)
    if (this.#locks.has(node.id)) return undefined
    this.#locks.add(node.id)
    node.handles++
    node.truncate(disk.nextSequence(), 0)
    node.write(disk.nextSequence(), Buffer.from(owner), 0)
    return node
  }

  #release(file: FileNode, path: string): void {
    if (this.#crashed) throw crashedError(path)
    if (!this.#locks.delete(file.id)) return
    file.truncate(this.#disk.nextSequence(), 0)
    file.handles--
  }

  #freeBytes(disk: Disk): number {
    return this.capacityBytes === Number.POSITIVE_INFINITY ? this.capacityBytes : this.capacityBytes - disk.usedBytes()
  }

  #fileAt(path: string): FileNode {
    const node = this.#disk.find(path)
    if (node?.kind !== 'file') throw errnoError('ENOENT', 'open', path)
    return node
  }
}

/** Mutates `call`, which is never shared: a copy would cost more than most simulated operations. */
function numbered(call: Call & { number?: number; path: string; to?: string }, number: number): SimulatedOperation {
  call.number = number
  call.path = toSimulatedPath(call.path)
  if (call.to !== undefined) call.to = toSimulatedPath(call.to)
  return call as SimulatedOperation
}

function stat(disk: Disk, path: string): { kind: 'file' | 'directory' | 'other'; size: number } | undefined {
  const node = findIfExists(disk, path)
  return node && { kind: node.kind, size: node.kind === 'file' ? node.size : 0 }
}

function identityAt(disk: Disk, path: string): Identity | undefined {
  const node = findIfExists(disk, path, ['ENOENT', 'ENOTDIR'])
  return node && disk.identityOf(node.id)
}

function findIfExists(disk: Disk, path: string, missing: readonly unknown[] = ['ENOENT']): ReturnType<Disk['find']> {
  try {
    return disk.find(path)
  } catch (error) {
    // A parent directory is missing.
    if (missing.includes((error as NodeJS.ErrnoException).code)) return undefined
    throw error
  }
}

/** Concurrent operations can conflict, such as two creations of one file. The later one then has no effect. */
function ignoreConflict(apply: () => void): void {
  try {
    apply()
  } catch (error) {
    if (!(error instanceof Error) || !('code' in error)) throw error
  }
}

function maybeApply(apply: (disk: Disk) => void): (disk: Disk, random: Random) => void {
  return (disk, random) => {
    if (random.chance(0.5)) apply(disk)
  }
}
