/* Visits one file: opens it, finds out which position it continues, and stores its new lines. */
import type { Log } from '../core/backend.js'
import type { Clock } from '../util/clock.js'
import { batchLimit, readBatches } from './batches.js'
import { type Content, contentOf } from './content.js'
import { type Doubt, noRoom, unreadable, unterminated } from './doubts.js'
import { continues, type Fingerprint, headOf, isSameFile, marksOf, mayBeSameFile, type Progress } from './fingerprint.js'
import { HeldFiles } from './held.js'
import { continuesOwn, identify, isRotatedCopy, PROOF_BYTES, type Subject } from './identity.js'
import type { Inventory, Notify, TrackedFile } from './inventory.js'
import { namesWithoutDate, placeOf, withoutRotationSuffix } from './names.js'
import { FileChanged, HEAD_BYTES, OpenFile, UnreadableFile } from './open-file.js'
import type { Position, Positions } from './positions.js'
import type { Handle } from './system.js'
import type { FollowFilesOptions } from './types.js'

/**
 * Only a fresh listing shows which files are gone, so a visit after an `'event'` cannot identify a file. After the
 * `'last listing'` of a scan, a file that changes again is put off, so that it cannot hold up the others for ever.
 */
export type Cause = 'event' | 'listing' | 'last listing'

/** What the parts of one call share. */
export interface Context {
  readonly log: Log<unknown, unknown>
  readonly options: FollowFilesOptions
  readonly positions: Positions
  readonly clock: Clock
  /** Aborts when the call must end, for any reason. */
  readonly signal: AbortSignal
  readonly notify: Notify
}

export class Visitor {
  readonly counts = { entries: 0, invalidLines: 0, skippedFiles: 0 }
  readonly held: HeldFiles
  readonly #context: Context
  readonly #inventory: Inventory
  /** What was appended since the last wait for a commit. */
  #queuedBytes = 0

  constructor(context: Context, inventory: Inventory) {
    this.#context = context
    this.#inventory = inventory
    this.held = new HeldFiles(inventory)
  }

  /** Returns false if the folder must be listed again first. */
  async visit(file: TrackedFile, cause: Cause): Promise<boolean> {
    const { signal } = this.#context
    const inventory = this.#inventory
    const snapshot = () => ({ name: file.name, stats: file.stats, isSettled: inventory.isSettled(file) })
    let found = snapshot()
    let doubt: Doubt | undefined
    signal.throwIfAborted()
    try {
      doubt = await OpenFile.use(file.path, signal, open => {
        if (!inventory.isInodeOf(file, open.stats)) throw new FileChanged()
        const isTruncated = open.stats.size < file.stats.size
        inventory.observe(file, open.stats)
        if (isTruncated) throw new FileChanged()
        found = snapshot()
        return this.#read(file, open, found.isSettled, cause)
      })
    } catch (error) {
      if (!(error instanceof UnreadableFile)) throw error
      signal.throwIfAborted()
      if (error instanceof FileChanged && cause !== 'last listing') return false
      doubt = unreadable(error)
    }
    inventory.conclude(file, found, doubt)
    return true
  }

  /** Stores the new lines of a file that has left the folder. Returns false once it has settled, or another file continues it. */
  async finish(file: TrackedFile, handle: Handle): Promise<boolean> {
    const { options, signal } = this.#context
    const inventory = this.#inventory
    const { position, path } = file
    if (position?.producerId === undefined || position.holder !== undefined) return false

    return OpenFile.borrow(handle, signal, async open => {
      if (!inventory.isInodeOf(file, open.stats) || !mayBeSameFile(inventory.inodeOf(file), position)) return false
      const content = await contentOf(open, file.overheadBytes)
      if (!(await continues(content, position))) return false
      if (content.size > position.offset && (await this.#isReplaced(position))) return false
      inventory.observe(file, open.stats)
      const isSettled = inventory.isSettled(file)
      const keepsRest = options.unterminated === 'keep' && isSettled
      if (content.size > position.offset) await open.sync()
      await this.#store(path, { ...position, path, content, isSettled: true, keepsRest, active: undefined }, position)
      return !isSettled
    }).catch(error => {
      if (error instanceof UnreadableFile) return false
      throw error
    })
  }

  /** A listed file that continues the position comes first. If the position moved past it, it would look edited. */
  async #isReplaced(position: Position): Promise<boolean> {
    if (position.offset === 0) return false
    for (const other of this.#inventory.due()) {
      if (other.position !== undefined) continue
      const test = async (open: OpenFile) => continues(await contentOf(open), position)
      if (await OpenFile.use(other.path, this.#context.signal, test).catch(() => false)) return true
    }
    return false
  }

  async #read(file: TrackedFile, open: OpenFile, isSettled: boolean, cause: Cause): Promise<Doubt | undefined> {
    const { options, positions } = this.#context
    const inventory = this.#inventory
    const location = { ...inventory.inodeOf(file), ...placeOf(file.name) }
    let position = inventory.heldBy(file)

    // A gzip file that was stored to its end is not decompressed again at a start or a rename.
    if (open.gzipHash !== '' && open.gzipHash === position?.gzipHash) {
      file.overheadBytes = open.size - position.offset
      const { head, marks, gzipHash, offset, check } = position
      await this.#relocate(position, { ...location, head, marks, gzipHash, offset, check })
      return undefined
    }
    if (cause === 'event' && position === undefined) throw new FileChanged()

    const content = await contentOf(open, file.overheadBytes)
    file.overheadBytes = open.size - content.size
    if (content.size === 0) return undefined
    const keepsRest = options.unterminated === 'keep' && isSettled
    const origins = [...(location.isRotated ? [withoutRotationSuffix(file.path)] : []), ...namesWithoutDate(file.path)]
    const origin = origins.map(path => inventory.fileAt(path)).find(other => other !== undefined && other !== file)
    const active = origin && { path: origin.path, stem: placeOf(origin.name).stem }
    const subject: Subject = { ...location, path: file.path, content, isSettled, keepsRest, active }

    let wasMissing = false
    if (position === undefined || !(await continuesOwn(subject, position, positions))) {
      if (cause === 'event') throw new FileChanged()
      inventory.release(file)
      file.position = undefined
      const found = await this.#identify(file.path, subject)
      if (found !== undefined && 'reason' in found) return found
      if (found === undefined && !positions.hasRoom) return noRoom(positions.otherNames)
      position = found ?? positions.create()
      wasMissing = position.missingSince !== undefined
      inventory.assign(file, position)
    }

    this.#logTakeover(file.path, subject, position, wasMissing)
    if (content.size > position.offset) {
      if (!options.once && !isSettled && !content.gzipHash) await this.held.hold(file)
      await open.sync()
    }
    await this.#store(file.path, subject, position)
    return content.size > position.offset ? unterminated(content.size - position.offset) : undefined
  }

  /** Returns undefined for a new file. */
  async #identify(path: string, subject: Subject): Promise<Position | Doubt | undefined> {
    const { options, positions, signal, notify } = this.#context
    const verdict = await identify(subject, positions.all, signal)
    if (verdict.kind === 'continues') return verdict.position

    let replaced = verdict.kind === 'new' ? verdict.replaces : undefined
    if (verdict.kind === 'doubt') {
      if (verdict.doubt.reason !== 'edited' || options.edited !== 'store') return verdict.doubt
      replaced = verdict.doubt.position
    }
    if (replaced !== undefined && positions.hasRoom)
      notify('warn', { path, offset: replaced.offset }, 'a file was replaced, and is stored from its start')
    return undefined
  }

  /** The start of a file is skipped because another file had it. Only parts of the two were compared, so say so. */
  #logTakeover(path: string, subject: Subject, position: Position, wasMissing: boolean): void {
    const { offset } = position
    if (offset === 0) return
    const { notify } = this.#context
    const isOtherInode = !mayBeSameFile(subject, position)
    const isSmall = offset < PROOF_BYTES
    const isOtherName = subject.stem !== position.stem && (isSmall || subject.active?.stem !== position.stem)
    // A rotated or deleted file rarely grows, so this may be a later file whose writer has repeated itself.
    const wasFinished = wasMissing || (position.isRotated && (isSmall || !subject.isRotated))
    const mayRepeat = isOtherInode && wasFinished && !isRotatedCopy(subject, position)

    if (isOtherInode && subject.content.size === offset) {
      this.counts.skippedFiles++
      const level = !isSmall && isRotatedCopy(subject, position) ? 'info' : 'warn'
      notify(level, { path, offset }, 'a new file has the bytes of a stored one, and is skipped')
    } else if (isOtherName ? isOtherInode || (isSmall && !isSameFile(subject, position)) : mayRepeat) {
      notify('warn', { path, offset }, 'a file is taken for a renamed copy')
    }
  }

  async #store(path: string, subject: Subject, position: Position): Promise<void> {
    const { log, clock, positions, notify, options } = this.#context
    const { content, keepsRest, active } = subject
    // A writer that has begun the successor has ended its last record here.
    const successor = active && this.#inventory.fileAt(active.path)
    const isSettled = subject.isSettled || (successor !== undefined && successor.stats.size > 0n)
    const reading = { ...options, log, clock, path, keepsRest, isSettled }
    const warnOfZeros = (offset: number) => notify('warn', { path, offset }, 'a file has a run of zero bytes')

    for await (const batch of readBatches(content, position, reading)) {
      if (position.offset === 0 && content.holeBytes > 0) warnOfZeros(0)
      if (batch.zerosAt !== undefined) warnOfZeros(batch.zerosAt)
      await positions.append(position, fingerprintAt(batch, subject, position), batch.entries, () => {
        this.counts.entries += batch.entries.length
        this.counts.invalidLines += batch.invalidLines
      })

      // The log's queue can be larger than a bounded log. Lines that do not fit yet are safer in their file.
      this.#queuedBytes += batch.bytes
      if (this.#queuedBytes >= batchLimit(log.sizeLimits)) {
        await positions.committed(position)
        this.#queuedBytes = 0
      }
    }
    if (position.offset > 0) await this.#relocate(position, fingerprintAt(position, subject, position))
  }

  /** Stores a new inode or name of a file that has no new lines. */
  async #relocate(position: Position, fingerprint: Fingerprint): Promise<void> {
    const { positions } = this.#context
    if (!positions.hasIdentity(position, fingerprint))
      await positions.append(position, fingerprint, [], () => undefined)
  }
}

function fingerprintAt({ offset, check }: Progress, subject: Subject, previous: Fingerprint): Fingerprint {
  const { content, inode, birth, folders, stem, isRotated } = subject
  const { head, marks } = previous.offset >= Math.min(offset, HEAD_BYTES) ? previous : startOf(content, offset)
  const gzipHash = offset === content.size ? content.gzipHash : ''
  return { inode, birth, folders, stem, isRotated, head, marks, gzipHash, offset, check }
}

function startOf(content: Content, offset: number) {
  return { head: headOf(content, offset), marks: marksOf(content, offset) }
}
