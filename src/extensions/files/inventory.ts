/* What a call knows about each listed file: its position, whether it needs a visit, and why it is not read to its end. */
import { reasonOf } from '../../core/errors.js'
import { isMissing } from '../../file-system/errno.js'
import type { Context } from './context.js'
import { type Doubt, toUnreadFile, unreadable } from './doubts.js'
import { type Inode, isSameFile, mayBeSameFile, type Prefix } from './fingerprint.js'
import { PROOF_BYTES } from './identity.js'
import { emptyListing, type ListedFile, type Listing, type ListingError } from './listing.js'
import { isWithin } from './names.js'
import type { Position, Positions } from './positions.js'
import type { Stats } from './system.js'
import type { UnreadFile } from './types.js'

/** A lasting doubt is examined again after this many times `settleMs`, even if nothing seems to have changed. */
const RETRY_FACTOR = 6

export interface TrackedFile {
  readonly key: string
  /** The earliest known path of its bytes, which is where its successor appears. */
  firstPath: string
  path: string
  name: string
  /** The latest that a listing or a visit has seen. */
  stats: Stats
  /** The monotonic time of its last change. */
  changedAt: number
  /** How the last complete visit found it. */
  visited: { readonly name: string; readonly stats: Stats } | undefined
  /** It stays set when another file takes the position over. See `Position.holder`. */
  position: Position | undefined
  /** The offset of the position when it was last read from this file. */
  storedBytes: number
  /** Identifies bytes that were seen but not stored. It shows that the file was overwritten, and recognizes a copy. */
  sample?: Prefix | undefined
  /** Its stats when a sample was last taken. */
  sampledAt?: Stats
  /** Its size minus that of its content, as of the last visit. Negative for most gzip files. */
  overheadBytes: number
  doubt: (Doubt & { readonly since: number; readonly isLasting: boolean; retryAt: number }) | undefined
}

/** Content that has left the folder. It is lost unless the log or another file has it up to `size`. */
export interface Departure extends Readonly<Pick<TrackedFile, 'path' | 'stats' | 'position' | 'sample'>> {
  readonly file: TrackedFile
  /** Otherwise the file was truncated. */
  readonly wasRemoved: boolean
  readonly size: number
  /** How much of it has been found in the log or in another file. */
  safeBytes: number
}

export class Inventory {
  listing: Listing = emptyListing()
  /** Those that losses.ts has not dealt with yet. */
  readonly departures = new Set<Departure>()
  /** Whether files still waited for room after the last scan. */
  isAtLimit = false
  readonly #positions: Positions
  readonly #context: Context
  readonly #files = new Map<string, TrackedFile>()
  #hasBirthTimes = false
  #hasListed = false

  constructor(context: Context) {
    this.#positions = context.positions
    this.#context = context
  }

  /** In the order in which they were first listed. */
  get files(): TrackedFile[] {
    return Array.from(this.#files.values())
  }

  // ---- Listings

  /** Returns whether files were added, removed or truncated. */
  update(listing: Listing): boolean {
    for (const [path, { error }] of listing.errors) {
      if (this.listing.errors.has(path)) continue
      this.#context.notify('warn', { path, detail: reasonOf(error) }, 'a path cannot be listed')
    }
    this.listing = listing
    this.#hasBirthTimes ||= showsBirthTimes(listing)

    const removed = this.files.filter(file => !this.isInodeOf(file, listing.files.get(file.key)?.stats))
    for (const file of removed) {
      this.#files.delete(file.key)
      this.depart(file)
      this.release(file)
    }
    const added: TrackedFile[] = []
    let hasTruncated = false
    for (const [key, listed] of listing.files) {
      const file = this.#files.get(key)
      hasTruncated ||= file !== undefined && listed.stats.size < file.stats.size
      if (file === undefined) added.push(this.#add(key, listed))
      else this.observe(Object.assign(file, { path: listed.path, name: listed.name }), listed.stats)
    }
    if (added.length > 0) this.#assignByInode(added)
    if (!this.#hasListed) this.#backdate(added)
    this.#hasListed = true

    const hasChanged = hasTruncated || added.length + removed.length > 0
    if (hasChanged) this.#retryComparisons()
    return hasChanged
  }

  /** Takes note of newer stats of a file. */
  observe(file: TrackedFile, stats: Stats): void {
    const { size } = file.stats
    if (isUnchanged(file.stats, stats)) return
    if (stats.size < size && this.isListed(file)) {
      this.depart(file)
      this.startOver(file)
      file.overheadBytes = 0
    }
    file.stats = stats
    file.changedAt = this.#context.clock.monotonic()
    if (stats.size > size && !this.isListed(file)) this.depart(file)
  }

  /** The file has not become shorter, but it does not continue its sample. */
  noteOverwritten(file: TrackedFile): void {
    if (file.sample !== undefined) this.depart(file, file.sample.offset, file.sampledAt)
    this.startOver(file)
  }

  /** The file must be identified anew. */
  startOver(file: TrackedFile): void {
    this.release(file)
    Object.assign(file, {
      position: undefined,
      storedBytes: 0,
      sample: undefined,
      visited: undefined,
    })
    this.#retryComparisons()
  }

  isInodeOf(file: TrackedFile, stats: Stats | undefined): boolean {
    if (stats === undefined || stats.ino !== file.stats.ino) return false
    return !this.#hasBirthTimes || stats.birthtimeNs === file.stats.birthtimeNs
  }

  inodeOf({ stats }: TrackedFile): Inode {
    const hasBirthTime = this.#hasBirthTimes && stats.birthtimeNs !== 0n
    return { inode: stats.ino.toString(36), birth: hasBirthTime ? stats.birthtimeNs.toString(36) : '' }
  }

  fileAt(path: string): TrackedFile | undefined {
    const key = this.listing.keys.get(path)
    return key === undefined ? undefined : this.#files.get(key)
  }

  #add(key: string, { path, name, stats }: ListedFile): TrackedFile {
    const changedAt = this.#context.clock.monotonic()
    const unvisited = { visited: undefined, position: undefined, storedBytes: 0, overheadBytes: 0, doubt: undefined }
    const file: TrackedFile = { key, firstPath: path, path, name, stats, changedAt, ...unvisited }
    this.#files.set(key, file)
    // A listing can miss a file that is being renamed.
    for (const departure of this.departures) {
      const { file: gone, wasRemoved } = departure
      if (wasRemoved && gone.key === key && this.isInodeOf(gone, stats) && stats.size >= gone.stats.size)
        this.departures.delete(departure)
    }
    return file
  }

  /** The inode only says which position to try first. The visit compares the bytes. */
  #assignByInode(files: readonly TrackedFile[]): void {
    const free = this.#positions.all.filter(({ holder }) => holder === undefined)
    for (const file of files) {
      const inode = this.inodeOf(file)
      const position = free.findLast(each => each.holder === undefined && mayBeSameFile(each, inode))
      // Without birth times, an inode number that returns after a scan without it has probably been reused.
      if (position !== undefined && (position.missingSince === undefined || isSameFile(position, inode)))
        this.assign(file, position)
    }
  }

  /**
   * Changes are timed by our clock, because that of a file server can be wrong. The files of the first listing have been
   * unchanged at least from their own timestamps to the newest one. A call with `once` sees no time pass, so it has to
   * trust that the two clocks agree.
   */
  #backdate(files: readonly TrackedFile[]): void {
    const { clock, options } = this.#context
    const newest = files.reduce((time, { stats }) => Math.max(time, Number(stats.ctimeMs)), 0)
    const now = options.once ? clock.now() : Math.min(clock.now(), newest)
    for (const file of files) file.changedAt -= Math.max(0, now - Number(file.stats.ctimeMs))
  }

  // ---- Visits

  /** The files that need a visit, in the order of their last writes. */
  due(): TrackedFile[] {
    const { hasRoom } = this.#positions
    return this.files.filter(file => this.isDue(file, hasRoom)).sort(oldestFirst)
  }

  isListed(file: TrackedFile): boolean {
    return this.#files.get(file.key) === file
  }

  isDue(file: TrackedFile, hasRoom?: boolean): boolean {
    if (!this.isListed(file)) return false
    if (hasChanged(file)) return true
    const { doubt } = file
    if (doubt?.reason === 'limit') return hasRoom ?? this.#positions.hasRoom
    return doubt !== undefined && this.#context.clock.monotonic() >= doubt.retryAt
  }

  isSettled(file: TrackedFile): boolean {
    return this.#context.clock.monotonic() - file.changedAt >= this.#context.settleMs
  }

  heldBy(file: TrackedFile): Position | undefined {
    return file.position?.holder === file ? file.position : undefined
  }

  assign(file: TrackedFile, position: Position): void {
    this.release(file)
    // Its next visit finds out what the previous holder is now, which is usually a copy.
    for (const other of position.holder === undefined ? [] : this.#files.values())
      if (other === position.holder) other.visited = undefined
    file.position = position
    // A listing during the visit may have found the file gone.
    position.holder = this.#files.get(file.key) === file ? file : undefined
    position.wasListed = true
    position.missingSince = undefined
  }

  release(file: TrackedFile): void {
    if (file.position?.holder === file) file.position.holder = undefined
  }

  /** Call it when a visit has found or moved the position. A listing may have found the file truncated or gone meanwhile. */
  noteStored(file: TrackedFile, position: Position): void {
    if (file.position !== position || position.offset === 0) return
    file.storedBytes = position.offset
    if (position.offset >= (file.sample?.offset ?? 0)) file.sample = undefined
    if (!this.isListed(file)) this.depart(file)
  }

  /** Records the outcome of a visit. `found` is the file as it was when the visit decided. */
  conclude(file: TrackedFile, found: { name: string; stats: Stats; isSettled: boolean }, doubt: Doubt | undefined) {
    const previous = file.doubt?.reason === doubt?.reason ? file.doubt : undefined
    file.visited = found
    file.doubt = undefined
    if (doubt === undefined) return

    const { clock, settleMs, options, notify } = this.#context
    const { once = false } = options
    const now = clock.monotonic()
    const since = previous?.outlastsWrites ? previous.since : file.changedAt
    const isLasting = found.isSettled || (doubt.outlastsWrites === true && (once || now - since >= settleMs))
    let retryAt = now
    if (found.isSettled && isFinal(file, doubt)) retryAt = Infinity
    else if (doubt.reason === 'unterminated' && !once) retryAt = file.changedAt + settleMs
    else if (isLasting && previous?.isLasting) retryAt += RETRY_FACTOR * settleMs
    file.doubt = { ...doubt, since, isLasting, retryAt }

    // Files beyond the limit are logged together, and a departed one as vanished.
    if (isLasting && !previous?.isLasting && doubt.reason !== 'limit' && this.isListed(file))
      notify(doubt.isRoutine ? 'info' : 'warn', toUnreadFile(file.path, doubt, true), 'a file is not read to its end')
  }

  /** A doubt that comes from a comparison may end when any other file is added, removed or truncated. */
  #retryComparisons(): void {
    for (const { doubt } of this.#files.values())
      if (doubt?.position !== undefined && doubt.retryAt !== Infinity) doubt.retryAt = 0
  }

  // ---- Files that are gone

  /** Notes that the file's bytes have left the folder. For a removed file that is still open, the latest note counts. */
  depart(file: TrackedFile, size = contentBytes(file), stats = file.stats): void {
    const { path, sample } = file
    const wasRemoved = !this.isListed(file)
    for (const each of this.departures) if (each.file === file && each.wasRemoved) this.departures.delete(each)
    const position = positionCovering(file)
    const safeBytes = position === file.position ? file.storedBytes : (position?.offset ?? 0)
    if (size > safeBytes) this.departures.add({ file, path, stats, wasRemoved, size, safeBytes, position, sample })
  }

  /**
   * Tells the positions which of them no file needs. A file that is not read because of a position would be stored if that
   * were forgotten, and a folder that cannot be listed may still have its files.
   */
  noteMissing(): void {
    // A file that was listed during the scan has not had its chance to continue a position.
    if (this.files.some(({ visited }) => visited === undefined)) return
    const compared = new Set(Array.from(this.#files.values(), file => file.doubt?.position))
    const hidden = Array.from(this.listing.errors.values(), hiddenBy)
    const isNeeded = (position: Position) =>
      position.holder !== undefined || compared.has(position) || hidden.some(hides => hides(position))
    this.#positions.noteMissing(isNeeded, this.#context.clock.monotonic())
  }

  // ---- Reports

  get waitingForRoom(): number {
    return this.files.filter(({ doubt }) => doubt?.reason === 'limit').length
  }

  get lagBytes(): number {
    let sum = 0
    for (const file of this.#files.values())
      if (hasChanged(file)) sum += Math.max(0, contentBytes(file) - (file.position?.offset ?? 0))
    return sum
  }

  unread(): UnreadFile[] {
    const unread = Array.from(this.listing.errors, ([path, failure]) =>
      toUnreadFile(path, unreadable(failure.error, failure.remedy), this.#hidesFiles(failure)),
    )
    for (const { path, doubt } of this.#files.values()) {
      if (doubt === undefined) continue
      unread.push(toUnreadFile(path, doubt, doubt.reason === 'limit' ? this.isAtLimit : doubt.isLasting))
    }
    return unread
  }

  /** A folder such as lost+found is no problem unless files were read from it. */
  #hidesFiles(failure: ListingError): boolean {
    return failure.isSelected || this.#positions.all.some(hiddenBy(failure))
  }
}

/** Returns a test for the positions whose files may be behind an error. The files of a removed link target are just gone. */
function hiddenBy({ name, error, isSelected }: ListingError): (position: Position) => boolean {
  return isMissing(error) && !isSelected ? () => false : isWithin(name)
}

/**
 * Where a file system has no birth times, Node.js reports 0 or the change time instead. A real birth time can equal the
 * change time too, but not for every file and folder once any of them has changed.
 */
function showsBirthTimes({ files, folders }: Listing): boolean {
  const isReal = ({ birthtimeNs, ctimeNs }: Stats) => birthtimeNs !== 0n && birthtimeNs !== ctimeNs
  return [...folders.values()].some(isReal) || [...files.values()].some(({ stats }) => isReal(stats))
}

export function isUnchanged(a: Stats, b: Stats): boolean {
  return a.size === b.size && a.ctimeNs === b.ctimeNs && a.mtimeNs === b.mtimeNs
}

/** A copy is never older than its original, except that its time can be rounded to milliseconds. */
export function isOlder(a: Stats, b: Stats): boolean {
  return a.mtimeMs + 1n < b.mtimeMs
}

/** Whether no position has any of its bytes, as far as its visits have shown. */
export function isUnstored({ position }: TrackedFile): boolean {
  return position === undefined || position.offset === 0
}

/** Since its last visit. */
export function hasChanged({ visited, name, stats }: TrackedFile): boolean {
  return visited === undefined || visited.name !== name || !isUnchanged(visited.stats, stats)
}

function contentBytes({ stats, overheadBytes }: TrackedFile): number {
  return Number(stats.size) - overheadBytes
}

/** Whether only a change of the file itself can end a lasting doubt. */
function isFinal(file: TrackedFile, { reason, position }: Doubt): boolean {
  return reason === 'unterminated' || (reason === 'copy' && contentBytes(file) <= position!.offset)
}

/** The position whose offset says how much of the file is in the log. */
function positionCovering(file: TrackedFile): Position | undefined {
  const { doubt } = file
  if (doubt?.reason !== 'copy' && doubt?.reason !== 'duplicate') return isUnstored(file) ? undefined : file.position
  if (doubt.isGuess) return undefined
  // A small twin would have been stored once it had settled.
  return doubt.isLasting || contentBytes(file) >= PROOF_BYTES ? doubt.position : undefined
}

/** Timestamps are coarse. If they are equal, a file must still come before its copy or its successor. */
function oldestFirst(a: TrackedFile, b: TrackedFile): number {
  return (
    Number(a.stats.mtimeNs - b.stats.mtimeNs) ||
    Number(a.position === undefined) - Number(b.position === undefined) ||
    Number(a.stats.birthtimeNs - b.stats.birthtimeNs) ||
    (a.name < b.name ? -1 : 1)
  )
}
