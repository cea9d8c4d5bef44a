/* What a call knows about each listed file: its position, whether it needs a visit, and why it is not read to its end. */
import { reasonOf } from '../core/errors.js'
import { isMissing } from '../file-system/errno.js'
import type { Clock } from '../util/clock.js'
import { type Doubt, toUnreadFile, unreadable } from './doubts.js'
import { type Inode, isSameFile, mayBeSameFile } from './fingerprint.js'
import { PROOF_BYTES } from './identity.js'
import { emptyListing, type ListedFile, type Listing, type ListingError } from './listing.js'
import { isWithin, placeOf } from './names.js'
import type { Position, Positions } from './positions.js'
import type { Stats } from './system.js'
import type { UnreadFile } from './types.js'

/** A lasting doubt is examined again after this many times `settleMs`, even if nothing seems to have changed. */
const RETRY_FACTOR = 6

export type Notify = (level: 'info' | 'warn', fields: object, message: string) => void

export interface TrackedFile {
  readonly key: string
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
  /** Its size minus that of its content, as of the last visit. Negative for most gzip files. */
  overheadBytes: number
  doubt: (Doubt & { readonly since: number; readonly isLasting: boolean; retryAt: number }) | undefined
}

/** Content that has left the folder. It is lost unless another file continues its position up to `size`. */
interface Departure {
  readonly file: TrackedFile
  readonly size: number
  readonly position: Position | undefined
}

interface Settings {
  readonly settleMs: number
  readonly once: boolean
  readonly clock: Clock
  readonly notify: Notify
}

export class Inventory {
  listing: Listing = emptyListing()
  vanishedFiles = 0
  /** Whether files still waited for room after the last scan. */
  isAtLimit = false
  readonly #positions: Positions
  readonly #settings: Settings
  readonly #files = new Map<string, TrackedFile>()
  readonly #departures = new Set<Departure>()
  #hasBirthTimes = false
  #hasListed = false

  constructor(positions: Positions, settings: Settings) {
    this.#positions = positions
    this.#settings = settings
  }

  // ---- Listings

  /** Returns whether files were added or removed. */
  update(listing: Listing): boolean {
    for (const [path, { error }] of listing.errors) {
      if (this.listing.errors.has(path)) continue
      this.#settings.notify('warn', { path, detail: reasonOf(error) }, 'a path cannot be listed')
    }
    this.listing = listing
    this.#hasBirthTimes ||= showsBirthTimes(listing)

    const removed = [...this.#files.values()].filter(file => !this.isInodeOf(file, listing.files.get(file.key)?.stats))
    for (const file of removed) {
      this.#files.delete(file.key)
      this.#depart(file)
    }
    const added: TrackedFile[] = []
    for (const [key, listed] of listing.files) {
      const file = this.#files.get(key)
      if (file === undefined) added.push(this.#add(key, listed))
      else this.observe(Object.assign(file, { path: listed.path, name: listed.name }), listed.stats)
    }
    if (added.length > 0) this.#assignByInode(added)
    this.#hasListed = true

    const hasChanged = added.length + removed.length > 0
    if (hasChanged) this.#retryComparisons()
    return hasChanged
  }

  /** Takes note of newer stats of a file. */
  observe(file: TrackedFile, stats: Stats): void {
    if (isUnchanged(file.stats, stats)) return
    if (stats.size < file.stats.size) {
      this.#depart(file)
      Object.assign(file, { position: undefined, overheadBytes: 0 })
      this.#retryComparisons()
    }
    file.stats = stats
    file.changedAt = this.#changeTimeOf(stats)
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
    const changedAt = this.#changeTimeOf(stats)
    const unvisited = { visited: undefined, position: undefined, overheadBytes: 0, doubt: undefined }
    const file: TrackedFile = { key, path, name, stats, changedAt, ...unvisited }
    this.#files.set(key, file)
    // A listing can miss a file that is being renamed.
    for (const departure of this.#departures) {
      const { file: gone } = departure
      if (gone.key === key && this.isInodeOf(gone, stats) && stats.size >= gone.stats.size)
        this.#departures.delete(departure)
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

  /** A file server's clock can be wrong, so only the first listing relies on it. A later change counts from now. */
  #changeTimeOf({ ctimeMs }: Stats): number {
    const { clock } = this.#settings
    return clock.monotonic() - (this.#hasListed ? 0 : Math.max(0, clock.now() - Number(ctimeMs)))
  }

  // ---- Visits

  /** The files that need a visit, in the order of their last writes. */
  due(): TrackedFile[] {
    const { hasRoom } = this.#positions
    return [...this.#files.values()].filter(file => this.isDue(file, hasRoom)).sort(oldestFirst)
  }

  isListed(file: TrackedFile): boolean {
    return this.#files.get(file.key) === file
  }

  isDue(file: TrackedFile, hasRoom?: boolean): boolean {
    if (!this.isListed(file)) return false
    if (hasChanged(file)) return true
    const { doubt } = file
    if (doubt?.reason === 'limit') return hasRoom ?? this.#positions.hasRoom
    return doubt !== undefined && this.#settings.clock.monotonic() >= doubt.retryAt
  }

  isSettled(file: TrackedFile): boolean {
    return this.#settings.clock.monotonic() - file.changedAt >= this.#settings.settleMs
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
    position.missingSince = undefined
  }

  release(file: TrackedFile): void {
    if (file.position?.holder === file) file.position.holder = undefined
  }

  /** Records the outcome of a visit. `found` is the file as it was when the visit decided. */
  conclude(file: TrackedFile, found: { name: string; stats: Stats; isSettled: boolean }, doubt: Doubt | undefined) {
    const previous = file.doubt?.reason === doubt?.reason ? file.doubt : undefined
    file.visited = found
    file.doubt = undefined
    if (doubt === undefined) return

    const { clock, settleMs, once, notify } = this.#settings
    const now = clock.monotonic()
    const since = previous?.outlastsWrites ? previous.since : file.changedAt
    const isLasting = found.isSettled || (doubt.outlastsWrites === true && (once || now - since >= settleMs))
    let retryAt = now
    if (isLasting && isFinal(file, doubt)) retryAt = Infinity
    else if (doubt.reason === 'unterminated' && !once && !placeOf(file.name).isRotated)
      retryAt = file.changedAt + settleMs
    else if (isLasting && previous?.isLasting) retryAt += RETRY_FACTOR * settleMs
    file.doubt = { ...doubt, since, isLasting, retryAt }

    // Files beyond the limit are logged together.
    if (isLasting && !previous?.isLasting && doubt.reason !== 'limit')
      notify('warn', toUnreadFile(file.path, doubt, true), 'a file is not read to its end')
  }

  /** A doubt that comes from a comparison may end when any other file is added, removed or truncated. */
  #retryComparisons(): void {
    for (const { doubt } of this.#files.values())
      if (doubt?.position !== undefined && doubt.retryAt !== Infinity) doubt.retryAt = 0
  }

  // ---- Files that are gone

  #depart(file: TrackedFile): void {
    const size = contentBytes(file)
    const position = positionCovering(file)
    if (size > (position?.offset ?? 0)) this.#departures.add({ file: { ...file }, size, position })
    this.release(file)
  }

  /** Returns a function that logs the files that have left until now. Call that once the other files have been read. */
  pendingDepartures(): () => void {
    const pending = [...this.#departures]
    return () => {
      for (const departure of pending) {
        const heir = [...this.#files.values()].find(file => file === departure.position?.holder)
        const bytes = departure.size - Math.max(departure.position?.offset ?? 0, heir ? contentBytes(heir) : 0)
        if (!this.#departures.delete(departure) || bytes <= 0) continue
        this.vanishedFiles++
        this.#settings.notify(
          'warn',
          { path: departure.file.path, bytes },
          'a file vanished before it was read to its end',
        )
      }
    }
  }

  /**
   * Tells the positions which of them no file needs. A file that is not read because of a position would be stored if that
   * were forgotten, and a folder that cannot be listed may still have its files.
   */
  noteMissing(): void {
    // A file that was listed during the scan has not had its chance to continue a position.
    if ([...this.#files.values()].some(({ visited }) => visited === undefined)) return
    const compared = new Set(Array.from(this.#files.values(), file => file.doubt?.position))
    const hidden = Array.from(this.listing.errors.values(), hiddenBy)
    const isNeeded = (position: Position) =>
      position.holder !== undefined || compared.has(position) || hidden.some(hides => hides(position))
    this.#positions.noteMissing(isNeeded, this.#settings.clock.monotonic())
  }

  // ---- Reports

  get waitingForRoom(): number {
    return [...this.#files.values()].filter(({ doubt }) => doubt?.reason === 'limit').length
  }

  get lagBytes(): number {
    let sum = 0
    for (const file of this.#files.values())
      if (hasChanged(file)) sum += Math.max(0, contentBytes(file) - (file.position?.offset ?? 0))
    return sum
  }

  unread(): UnreadFile[] {
    const unread = Array.from(this.listing.errors, ([path, failure]) =>
      toUnreadFile(path, unreadable(failure.error), this.#hidesFiles(failure)),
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

function isUnchanged(a: Stats, b: Stats): boolean {
  return a.size === b.size && a.ctimeNs === b.ctimeNs && a.mtimeNs === b.mtimeNs
}

function hasChanged({ visited, name, stats }: TrackedFile): boolean {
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
  if (doubt?.reason !== 'copy' && doubt?.reason !== 'duplicate') return file.position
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
