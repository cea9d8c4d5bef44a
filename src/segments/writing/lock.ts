import { randomBytes } from 'node:crypto'
import { WATERMARK_MAGIC } from '../../codec/metadata/manifest.js'
import { WalError } from '../../core/errors.js'
import type { WalOptions } from '../../core/types.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { mayLive } from '../../file-system/lock-owner.js'
import {
  type LockOwner,
  lockOwnerText,
  parseLockOwner,
  readLockOwner,
  readLockText,
} from '../../file-system/lock-text.js'
import { bootId, hostName, isAlive, pidNamespace, processStart } from '../../file-system/node/this-machine.js'
import { TwoSlotFile } from '../../file-system/two-slot-file.js'
import type { File, FileSystem, FoundLock } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'
import { pauseOrAbort } from '../../util/clock.js'
import { readManifest } from '../catalog/load.js'
import { classifyNames, LOCK_NAME, WATERMARK_NAME } from '../model/name.js'
import type { HeldLock } from './ownership.js'

/** The one writer's lock, as an opening got it. */
export interface TakenLock {
  release: () => Promise<void>
  /** What the writer compares with the names; undefined for a lock of the user's own. */
  held: HeldLock | undefined
  /** Aborts when a lock of the user's own is lost. */
  lost: AbortSignal | undefined
}

export interface LockRequest {
  fs: FileSystem
  clock: Clock
  directory: string
  lock: WalOptions['lock']
  timeoutMs: number
  signal: AbortSignal | undefined
  /** What to do where another writer has it; undefined: what `openWal` says. */
  advice?: string
}

const RETRY_MS = 100
/** Times that a lock is asked for that nobody seems to have, and the pause between them. */
const HOLDERLESS_ATTEMPTS = 10
const HOLDERLESS_PAUSE_MS = 20

/** Takes the lock; where another writer has it, tries again until the time is over. Rejects with WAL_LOCKED, or the signal's reason. */
export async function takeLock(request: LockRequest): Promise<TakenLock> {
  const { clock, timeoutMs, signal } = request
  const until = clock.monotonic() + timeoutMs
  for (;;) {
    signal?.throwIfAborted()
    try {
      return await takeOnce(request)
    } catch (error) {
      const leftMs = until - clock.monotonic()
      if (!(error instanceof WalError) || error.code !== 'WAL_LOCKED' || leftMs <= 0) throw error
      await pauseOrAbort(clock, Math.min(RETRY_MS, leftMs), signal)
    }
  }
}

async function takeOnce(request: LockRequest): Promise<TakenLock> {
  const { fs, directory, lock } = request
  const path = `${directory}/${LOCK_NAME}`
  if (lock !== undefined) {
    const held = await lock.acquire(path)
    return { release: () => held.release(), held: undefined, lost: held.lost }
  }
  const owner = await ownerOf(request)
  const judge = new StaleLockCheck(request, path, owner)
  const mayTake = (found: FoundLock) => judge.mayTake(found)
  const held = await lockOrRefuse(request, path, () =>
    withIoErrors('locking', path, () => fs.lock(path, lockOwnerText(owner), { mayTake })),
  )
  try {
    if (judge.isUnsure) await judge.settle()
  } catch (error) {
    await held.release()
    throw error
  }
  const { file } = held
  const text = lockOwnerText(owner)
  const found = file && textIn(file)
  if (found !== undefined && judge.isTaken(found)) {
    await held.release()
    throw lockedBy(request, parseLockOwner(found))
  }
  return {
    release: () => held.release(),
    // A full disk takes no text, and the lock is held all the same.
    held: file && { file, text: found === text ? text : undefined },
    lost: undefined,
  }
}

/**
 * What `lock` gives, or WAL_LOCKED. A program that another thread of this process is just starting has all of its open files for a moment,
 * and so the lock of a log that was closed meanwhile: where the holder has left, or is gone, it is asked for again.
 */
async function lockOrRefuse<T>(request: LockRequest, path: string, lock: () => Promise<T | undefined>): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    const held = await lock()
    if (held !== undefined) return held
    const holder = await readLockOwner(request.fs, path)
    const isThere = holder !== undefined && mayLive(holder)
    if (isThere || attempt === HOLDERLESS_ATTEMPTS) throw lockedBy(request, holder)
    await pauseOrAbort(request.clock, HOLDERLESS_PAUSE_MS, request.signal)
  }
}

function textIn(file: File): string {
  const bytes = Buffer.alloc(1024)
  return bytes.toString('utf8', 0, file.readSync(bytes, 0, bytes.length, 0))
}

async function ownerOf({ fs, clock, directory }: LockRequest): Promise<LockOwner> {
  const [place] = (await withIoErrors('opening', directory, async () => fs.identify?.([directory]))) ?? []
  const owner: LockOwner = {
    pid: process.pid,
    host: hostName(),
    startedAt: Math.round(clock.now() - process.uptime() * 1000),
  }
  const where = { device: place && String(place.device), directory: place && String(place.inode) }
  const known = { boot: bootId(), process: processStart(process.pid), namespace: pidNamespace(), ...where }
  for (const [name, value] of Object.entries(known)) if (value !== undefined) Object.assign(owner, { [name]: value })
  owner.nonce = randomBytes(8).toString('hex')
  return owner
}

/**
 * Decides for whoever has got the kernel's lock whether the log may have a writer all the same: one whose lock's file was removed, or
 * one that sees the same files through another mount, where the kernel's lock is another one. An empty text was left by a writer that
 * has ended in order; one that names this start of the machine and this device was left by one that was killed, for it would hold the
 * lock otherwise; where machines do not number their starts, one that names a process of this host that is gone. Of any other nobody can
 * tell, so the files are watched for a moment before they are taken. Nor of one that stands in a copy of the lock's file and names a process
 * that may live: that one has its lock on the file that was there before, unless it is the whole log that was copied.
 */
class StaleLockCheck {
  readonly #request: LockRequest
  readonly #path: string
  readonly #owner: LockOwner
  isUnsure = false
  #before: LockOwner | undefined

  constructor(request: LockRequest, path: string, owner: LockOwner) {
    this.#request = request
    this.#path = path
    this.#owner = owner
  }

  /** Throws WAL_LOCKED where somebody is at work; then nothing was changed. */
  async mayTake({ text, isNew, inode }: FoundLock): Promise<string> {
    this.isUnsure = isNew ? await this.#isUnfinished() : text !== '' && !this.#isOfTheKilled(text, inode)
    this.#before = parseLockOwner(text)
    const { fs, clock, directory } = this.#request
    if (this.isUnsure && (await isAtWork(fs, clock, directory, this.#path))) throw lockedBy(this.#request, this.#before)
    if (inode !== undefined) this.#owner.inode = inode
    return lockOwnerText(this.#owner)
  }

  /** The other one, if there is one, finds our text and ends before anything of the log is read. */
  async settle(): Promise<void> {
    const { fs, clock, directory } = this.#request
    if (await isAtWork(fs, clock, directory, this.#path, SETTLE_MS)) throw lockedBy(this.#request, this.#before)
  }

  /** Whether somebody who sees the same files through another mount has written to the lock's file since we did, at the same moment. */
  isTaken(text: string): boolean {
    const nonce = parseLockOwner(text)?.nonce
    return nonce !== undefined && nonce !== this.#owner.nonce && nonce !== this.#before?.nonce
  }

  #isOfTheKilled(text: string, inode: string | undefined): boolean {
    const before = parseLockOwner(text)
    const { boot, device, host } = this.#owner
    if (before?.boot !== boot || before?.device !== device) return false
    const isCopy = before?.inode !== undefined && before.inode !== inode
    if (isCopy && mayLive(before) && !this.#isOfAnotherDirectory(before)) return false
    return boot !== undefined || (before?.host === host && !isAlive(before.pid))
  }

  /** A copy of a whole log, whose writer may live: it is at work elsewhere. Mounts by FUSE give a directory another number now and then. */
  #isOfAnotherDirectory({ directory }: LockOwner): boolean {
    if (directory === undefined || directory === this.#owner.directory) return false
    return this.#request.fs.directIo?.(this.#request.directory) !== 'unsynced'
  }

  /** The lock's file is gone although a writer has not ended in order: it may have been taken away from a living one. */
  async #isUnfinished(): Promise<boolean> {
    const { fs, directory } = this.#request
    try {
      const { closed, backup } = await readManifest(fs, directory)
      return !closed && !backup
    } catch {
      // No log yet, or one that the opening will refuse.
      return false
    }
  }
}

function lockedBy({ directory, advice }: LockRequest, holder: LockOwner | undefined): WalError {
  if (holder !== undefined && isThisProcess(holder)) return lockedHere(directory, advice)
  const who = holder === undefined ? 'another process' : `process ${holder.pid} on ${holder.host}`
  const found = `The log in ${directory} is open for writing in ${who}.`
  const usual = `${found} Close it there, wait for it with lockTimeoutMs, or read it with followWal('${directory}').`
  return new WalError('WAL_LOCKED', advice === undefined ? usual : `${found} ${advice}`)
}

/** Ids are given out again, and machines share files: so the name of the machine and, where it is known, the start of the process count too. */
function isThisProcess({ pid, host, process: start }: LockOwner): boolean {
  return pid === process.pid && host === hostName() && (start === undefined || start === processStart(pid))
}

/** Nobody else is to be looked for. A worker that was terminated may keep its files, and so its locks, until the process ends (Bun does). */
function lockedHere(directory: string, advice: string | undefined): WalError {
  const usual = `Share that Wal, close it first, wait for it with lockTimeoutMs, or read it with followWal('${directory}').`
  const message = `The log in ${directory} is open in this process already (process ${process.pid}), perhaps in a worker, or in one that was terminated before it had closed the log. ${advice ?? usual}`
  return new WalError('WAL_LOCKED', message)
}

/** A writer at work changes the mark or the segment many times meanwhile; what mounts cache of names is old by then. */
const WATCH_MS = 1300
/** A writer looks for another one's text before its next acknowledgement once this long has passed. */
export const SETTLE_MS = 700
const LOOK_EVERY_MS = 130

/** Watches a log's files for a while: whether any of them changes, which nobody but a writer brings about. */
export async function isAtWork(
  fs: FileSystem,
  clock: Clock,
  directory: string,
  lockPath: string,
  watchMs = WATCH_MS,
): Promise<boolean> {
  const until = clock.monotonic() + watchMs
  const before = await signature(fs, directory, lockPath)
  while (clock.monotonic() < until) {
    await pauseOrAbort(clock, LOOK_EVERY_MS)
    if ((await signature(fs, directory, lockPath)) !== before) return true
  }
  return false
}

async function signature(fs: FileSystem, directory: string, lockPath: string): Promise<string> {
  const found = await fs.list(directory)
  // What others keep there, such as the service's own log of lines, says nothing of a writer.
  const foreign = new Set(classifyNames(found).foreign)
  const names = found.filter(name => !foreign.has(name)).sort()
  const seen = (await fs.identify?.(names.map(name => `${directory}/${name}`))) ?? []
  const parts = names.map((name, i) => `${name} ${seen[i]?.size} ${seen[i]?.modifiedNs}`)
  // The content too, which a mount gives anew with every opening: sizes and times it may have noted for longer.
  const mark = await TwoSlotFile.read(fs, `${directory}/${WATERMARK_NAME}`, WATERMARK_MAGIC)
  const marked = mark.kind === 'ok' ? Buffer.from(mark.payload).toString('hex') : mark.kind
  return [await readLockText(fs, lockPath), marked, ...parts].join('\n')
}
