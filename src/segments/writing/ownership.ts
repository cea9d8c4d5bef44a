import { reasonOf, WalError } from '../../core/errors.js'
import { BLOCK_BYTES } from '../../file-system/block.js'
import { type IoTask, runAsync } from '../../file-system/io-task.js'
import { parseLockOwner, readLockOwner } from '../../file-system/lock-text.js'
import type { File, FileSystem, Identity } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'
import { CONSUMERS_NAME, LOCK_NAME } from '../model/name.js'
import type { SegmentEnd } from '../model/segment.js'

/** A file that the writer has open, which its name must lead to. */
export interface HeldFile {
  path: string
  file: File
  /** Nobody but the writer shortens it, so it is never shorter than this. */
  leastBytes: number
  /** Of a file that grows; see landmark.ts. */
  landmark?: number
}

/** The lock's file, and what the writer wrote there; of a lock of the user's own nothing is known. */
export interface HeldLock {
  file: File
  /** Nobody writes another for as long as the lock is ours. Undefined: there was no space for it. */
  text: string | undefined
}

export interface OwnershipCheckConfig {
  fs: FileSystem
  clock: Clock
  directory: string
  lock: HeldLock | undefined
  /** What is open now besides. */
  held: () => readonly HeldFile[]
}

/** A writer that has looked at its files this long ago looks again before it tells anybody that something is stored. */
const CHECK_INTERVAL_MS = 500
/**
 * Beside a rest as long as this, asking an open file for its size costs nothing. It is more than the call itself: since Linux 6.13 the
 * first write after a look at a file's times has to store new ones.
 */
const REST_MS = 1

/** Of code that closes a descriptor twice the second call hits whoever has got its number meanwhile. */
const STOLEN =
  'has lost its descriptor: other code in this process has closed it, and what was opened next has got its number'

/**
 * Whether the names in the log's directory still lead to the files that this writer has open. They do not once somebody has moved or
 * removed the directory, mounted something over it, put a copy in the place of a file, or taken the lock through another view of the
 * same files, where the kernel cannot see that it is taken. All that is acknowledged from then on would be in files that nobody finds,
 * or among those of another writer.
 *
 * A name that leads to the device and inode of an open file leads to that file: the kernel does not give an inode away that is open.
 */
export class OwnershipCheck {
  readonly #config: OwnershipCheckConfig
  readonly #known = new WeakMap<File, Identity>()
  /** Where their landmarks were at the last look. */
  readonly #landmarks = new WeakMap<File, number>()
  #directory: Identity | undefined
  #hasConsumers = false
  #checkedAt = Number.NEGATIVE_INFINITY
  #writtenAt = Number.NEGATIVE_INFINITY
  #lost: WalError | undefined
  #timer: (() => void) | undefined
  /** Called once when the files turn out not to be ours any more, whoever finds that. */
  onLost: ((error: WalError) => void) | undefined

  constructor(config: OwnershipCheckConfig) {
    this.#config = config
  }

  /** Why the files are not ours any more. */
  get lost(): WalError | undefined {
    return this.#lost
  }

  /** Whether the last look is so long ago that nothing may be acknowledged without another. */
  get isDue(): boolean {
    return this.#lost !== undefined || this.#config.clock.monotonic() - this.#checkedAt >= CHECK_INTERVAL_MS
  }

  /** Looks where the last look is too long ago for something to be acknowledged now. Throws as `assert`. */
  async assertIfDue(): Promise<void> {
    if (this.isDue) await this.assert()
  }

  /** Something was acknowledged: also a writer that rests from now on hears within a moment where its files have gone. */
  lookLater(): void {
    if (this.#timer !== undefined || this.#lost !== undefined) return
    const { clock } = this.#config
    const waitMs = Math.max(0, this.#checkedAt + CHECK_INTERVAL_MS - clock.monotonic())
    this.#timer = clock.setTimer(() => {
      this.#timer = undefined
      // Somebody has looked meanwhile; what was acknowledged since then is still to be followed by a look;
      // what it finds is told to `onLost`.
      if (this.isDue) this.assert().catch(() => undefined)
      else this.lookLater()
    }, waitMs)
  }

  /** No more looks by itself. */
  stop(): void {
    this.#timer?.()
  }

  /** Looks now. Throws WAL_FAILED, now and from then on, for what is not as it must be. */
  async assert(): Promise<void> {
    await runAsync(this.asserting())
  }

  /** `assert`, for either way of looking. A look that blocks does not find out who has the log now. */
  *asserting(): IoTask<void> {
    if (this.#lost !== undefined) throw this.#lost
    const startedAt = this.#config.clock.monotonic()
    const finding = yield* this.#find()
    if (finding !== undefined) {
      const said = { wait: () => this.#withHolder(finding), block: () => finding }
      throw this.lose((yield said) as Finding)
    }
    this.#checkedAt = startedAt
  }

  /** `assertIfDue`, likewise. */
  *assertingIfDue(): IoTask<void> {
    if (this.isDue) yield* this.asserting()
  }

  /**
   * To be called before each write to a file that grows. Throws as `assert` where it was truncated since the write before: this one would
   * give it its size again, and the next look might find nothing. A writer that never rests has no time to ask; what hits it between two
   * of its writes is found by its landmarks, unless only what came since the last look was cut off.
   */
  assertUncut({ path, file, leastBytes }: HeldFile): void {
    if (this.#config.clock.monotonic() - this.#writtenAt < REST_MS) return
    const size = file.sizeSync()
    if (size < leastBytes) throw this.lose({ what: `${path} ${truncated(size, leastBytes)}` })
  }

  /** To be called behind each such write: a rest begins. */
  rest(): void {
    this.#writtenAt = this.#config.clock.monotonic()
  }

  /**
   * As `assert`, right after a file was given its name. The directory may have been exchanged meanwhile: in another log the file would
   * be damage, so it is taken away from there before this one fails.
   */
  async assertPutHere(path: string, published: Identity | undefined): Promise<void> {
    try {
      await this.assert()
    } catch (error) {
      const { fs, directory } = this.#config
      const [there, found] = (await fs.identify?.([directory, path])) ?? []
      const isElsewhere = there && this.#directory && !isSameFile(there, this.#directory)
      if (isElsewhere && found && published && isSameFile(found, published)) await fs.unlink(path)
      throw error
    }
  }

  /** Throws WAL_FAILED where what was opened under a name is not what was just published there. */
  async assertPublished(path: string, published: Identity | undefined, file: File): Promise<void> {
    const opened = file.identify?.()
    if (published === undefined || opened === undefined || isSameFile(opened, published)) return
    throw this.lose({ what: `${path} was replaced as soon as it had its name` })
  }

  /** The files are no longer ours, for the reason given: a sentence without its full stop. */
  lose({ what, cause }: Finding): WalError {
    if (this.#lost !== undefined) return this.#lost
    const message = `${what}. That happened while the log in ${this.#config.directory} was open for writing; nothing more is acknowledged. Close the log, find out who did it, and open it where it is now.`
    this.#lost = new WalError('WAL_FAILED', message, { cause })
    this.onLost?.(this.#lost)
    return this.#lost
  }

  *#find(): IoTask<Finding | undefined> {
    const { fs, directory, lock, held } = this.#config
    if (fs.identify === undefined) return this.#lockFinding()
    const path = `${directory}/${LOCK_NAME}`
    const files = [...(lock === undefined ? [] : [{ path, file: lock.file, leastBytes: 0 }]), ...held()]
    const consumers = `${directory}/${CONSUMERS_NAME}`
    try {
      const paths = [directory, consumers, ...files.map(file => file.path)]
      const look = { wait: () => fs.identify!(paths), block: () => fs.identifySync!(paths) }
      const seen = (yield look) as (Identity | undefined)[]
      return this.#compare(files, seen) ?? this.#lockFinding() ?? this.#consumersFinding(consumers, seen[1])
    } catch (cause) {
      const reason = reasonOf(cause)
      return { what: `${reason} was the answer when the names of the open files were looked at`, cause }
    }
  }

  #compare(files: readonly HeldFile[], seen: readonly (Identity | undefined)[]): Finding | undefined {
    const [directory, , ...names] = seen
    for (const [i, file] of files.entries()) {
      // It may have been given up meanwhile, for the next segment for instance: then its name is nobody's concern.
      if (!this.#isHeld(file)) continue
      const what = this.#difference(file, names[i])
      if (what === undefined) continue
      return { what: this.#wordsFor(directory, file) ?? `${file.path} ${what}` }
    }
    this.#directory = directory
    return undefined
  }

  /** Whoever made the lock's file anew says there who it is. */
  async #withHolder({ what, cause }: Finding): Promise<Finding> {
    const { fs, directory, lock } = this.#config
    const holder = lock && (await readLockOwner(fs, `${directory}/${LOCK_NAME}`))
    if (holder === undefined || holder.nonce === undefined || lock?.text?.includes(holder.nonce)) return { what, cause }
    return { what: `${what}, and process ${holder.pid} on ${holder.host} has the log there now`, cause }
  }

  #isHeld({ file }: HeldFile): boolean {
    return file === this.#config.lock?.file || this.#config.held().some(held => held.file === file)
  }

  #difference(held: HeldFile, seen: Identity | undefined): string | undefined {
    const { file, leastBytes } = held
    const open = file.identify?.()
    if (open === undefined) return undefined
    const known = this.#known.get(file) ?? open
    // Where the numbers of inodes are made up they may change: then the open file has another one too.
    if (seen === undefined || !isSameFile(seen, open)) return isSameFile(open, known) ? lossOf(open, seen) : STOLEN
    this.#known.set(file, seen)
    if (seen.size < leastBytes) return truncated(seen.size, leastBytes)
    return this.#cutBetween(held)
  }

  /** What stood in a growing file at the last look is looked at again, where something was written since. */
  #cutBetween(held: HeldFile): string | undefined {
    const { file, path, landmark } = held
    const before = this.#landmarks.get(file) ?? 0
    if (landmark === undefined || landmark === before || !this.#isHeld(held)) return undefined
    for (const offset of new Set([0, before])) {
      if (isBlankAt(this.#config.fs, path, offset))
        return `was truncated while it was written: nothing is left of what stood at offset ${offset}`
    }
    this.#landmarks.set(file, landmark)
    return undefined
  }

  /** Where the whole directory is another one by now, or none, that is what there is to tell. */
  #wordsFor(seen: Identity | undefined, { file }: HeldFile): string | undefined {
    const { directory } = this.#config
    const known = this.#directory
    if (seen === undefined) return `${directory} ${file.identify!().links === 0n ? 'was removed' : 'was moved away'}`
    if (known === undefined || isSameFile(seen, known)) return undefined
    return `${directory} is another directory by now: what was there was moved or removed, or something was mounted over it`
  }

  #lockFinding(): Finding | undefined {
    const { lock, directory } = this.#config
    if (lock?.text === undefined) return undefined
    const bytes = Buffer.alloc(1024)
    const found = bytes.toString('utf8', 0, lock.file.readSync(bytes, 0, bytes.length, 0))
    if (found === lock.text) return undefined
    const holder = parseLockOwner(found)
    const path = `${directory}/${LOCK_NAME}`
    if (holder === undefined) return { what: `${path} was written over: it does not name this writer any more` }
    return { what: `${path} was taken by another writer` }
  }

  /** The inode of a directory that nobody has open says nothing on file systems that make numbers up; a missing one does. */
  #consumersFinding(path: string, seen: Identity | undefined): Finding | undefined {
    if (this.#hasConsumers && seen?.kind !== 'directory') return { what: `${path} was removed` }
    this.#hasConsumers = seen?.kind === 'directory'
    return undefined
  }
}

interface Finding {
  what: string
  cause?: unknown
}

function truncated(size: number, leastBytes: number): string {
  return `was truncated: it has ${size} bytes, of at least ${leastBytes} that were written`
}

function isSameFile(a: Identity, b: Identity): boolean {
  return a.device === b.device && a.inode === b.inode
}

function lossOf(open: Identity, seen: Identity | undefined): string {
  if (seen !== undefined) return 'was replaced by another file'
  return open.links === 0n ? 'was removed' : 'was moved away'
}

/**
 * A place in a growing segment where a commit begins that no write touches any more. A file that is truncated while somebody writes to
 * it has its size again with the next write, and zeros where entries were: there too, unless only the newest were cut off.
 */
export class TruncationProbe {
  #offset = 0
  #next = 0

  /** 0, where the header begins, until the segment has grown. */
  get offset(): number {
    return this.#offset
  }

  /** The segment ends here now. */
  move({ offset, commitOffset }: Pick<SegmentEnd, 'offset' | 'commitOffset'>): void {
    if (this.#next + BLOCK_BYTES > offset - (offset % BLOCK_BYTES)) return
    this.#offset = this.#next
    this.#next = commitOffset
  }
}

/** Whether there are only zeros, or nothing, where a header or a commit began. Where it cannot be read just now nothing is known. */
export function isBlankAt(fs: FileSystem, path: string, offset: number): boolean {
  const bytes = Buffer.alloc(8)
  try {
    const file = fs.openSync(path)
    try {
      file.readSync(bytes, 0, bytes.length, offset)
    } finally {
      file.closeSync()
    }
  } catch {
    return false
  }
  return bytes.every(byte => byte === 0)
}
