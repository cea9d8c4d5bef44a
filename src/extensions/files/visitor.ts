/* Visits one file: opens it, finds out which position it continues, and stores its new lines. */
import { batchLimit, readBatches } from './batches.js'
import { type Content, contentOf } from './content.js'
import type { Context } from './context.js'
import { type Doubt, noRoom, unreadable, unterminated } from './doubts.js'
import { continues, type Fingerprint, headOf, marksOf, type Prefix, type Progress, prefixOf } from './fingerprint.js'
import type { HeldFiles } from './held.js'
import { continuesOwn, identify, isRotatedCopy, type Subject } from './identity.js'
import { hasChanged, type Inventory, isUnchanged, isUnstored, type TrackedFile } from './inventory.js'
import type { Losses } from './losses.js'
import { placeOf } from './names.js'
import { FileChanged, HEAD_BYTES, ignoreUnreadable, type OpenFile, UnreadableFile } from './open-file.js'
import type { Position } from './positions.js'
import { activeOf } from './rotation.js'
import { describeTakeover, mayHaveReusedInode } from './takeover.js'

/**
 * Only a fresh listing shows which files are gone, so a visit after an `'event'` cannot identify a file. After the
 * `'last listing'` of a scan, a file that changes again is put off, so that it cannot hold up the others for ever.
 */
export type Cause = 'event' | 'listing' | 'last listing'

/** After `'stale'`, the folder must be listed before any other visit, and after `'put off'`, before this file's next one. */
export type Outcome = 'done' | 'stale' | 'put off'

/** The file has new content. Its old one may be in a copy that is not listed yet, and must be read first. */
class Overwritten extends FileChanged {}

export class Visitor {
  readonly counts = { entries: 0, invalidLines: 0, skippedFiles: 0 }
  readonly #context: Context
  readonly #inventory: Inventory
  readonly #held: HeldFiles
  readonly #losses: Losses
  /** What was appended since the last wait for a commit. */
  #queuedBytes = 0

  constructor(context: Context, inventory: Inventory, held: HeldFiles, losses: Losses) {
    this.#context = context
    this.#inventory = inventory
    this.#held = held
    this.#losses = losses
  }

  async visit(file: TrackedFile, cause: Cause): Promise<Outcome> {
    const { signal } = this.#context
    const inventory = this.#inventory
    const snapshot = () => ({ name: file.name, stats: file.stats, isSettled: inventory.isSettled(file) })
    // A preview during this visit may sample more than the visit sees.
    const { sample } = file
    const wasHeld = this.#held.has(file)
    const storedBefore = file.position?.offset ?? 0
    let found = snapshot()
    let doubt: Doubt | undefined
    signal.throwIfAborted()
    try {
      doubt = await this.#held.open(file, open => {
        const isTruncated = open.stats.size < file.stats.size
        inventory.observe(file, open.stats)
        if (isTruncated) throw new FileChanged()
        found = snapshot()
        return this.#read(file, open, found.isSettled, cause, sample)
      })
    } catch (error) {
      if (!(error instanceof UnreadableFile)) throw error
      signal.throwIfAborted()
      if (error instanceof Overwritten) return 'put off'
      if (error instanceof FileChanged && cause !== 'last listing') return 'stale'
      doubt = unreadable(error)
    }
    inventory.conclude(file, found, doubt)

    // A rotation renames many old files, which must not use up the descriptors.
    const isOld = !wasHeld && doubt === undefined && file.position?.isRotated && file.storedBytes === storedBefore
    if (found.isSettled || isOld || file.name.endsWith('.gz')) await this.#held.close(file)
    return 'done'
  }

  /** Opens and samples a file that has no position, because it may be rotated or removed before its turn comes. */
  async preview(file: TrackedFile): Promise<void> {
    const { stats, sample, sampledAt } = file
    if (file.position !== undefined || file.name.endsWith('.gz')) return
    if (!hasChanged(file) || (sampledAt !== undefined && isUnchanged(sampledAt, stats))) return

    const takeSample = async (open: OpenFile) => {
      if (open.gzipHash !== '' || open.stats.size < stats.size) return
      const content = await contentOf(open, file.overheadBytes)
      const isOverwritten = sample !== undefined && !(await continues(content, sample))
      const next = await sampleOf(content)
      // Its visit can run at the same time.
      if (file.position !== undefined || file.sample !== sample) return
      if (isOverwritten) this.#inventory.noteOverwritten(file)
      Object.assign(file, { sample: next, sampledAt: open.stats, overheadBytes: content.holeBytes })
    }
    await this.#held.preview(file, takeSample).catch(ignoreUnreadable)
  }

  async #read(
    file: TrackedFile,
    open: OpenFile,
    isSettled: boolean,
    cause: Cause,
    sample?: Prefix,
  ): Promise<Doubt | undefined> {
    const { positions } = this.#context
    const inventory = this.#inventory
    let position = inventory.heldBy(file)

    // A gzip file that was stored to its end is not decompressed again at a start or a rename.
    if (open.gzipHash !== '' && open.gzipHash === position?.gzipHash) {
      file.overheadBytes = open.size - position.offset
      const location = { ...inventory.inodeOf(file), ...placeOf(file.name) }
      const { head, marks, gzipHash, offset, check } = position
      await this.#relocate(position, { ...location, head, marks, gzipHash, offset, check })
      return undefined
    }
    if (cause === 'event' && position === undefined) throw new FileChanged()

    const content = await contentOf(open, file.overheadBytes)
    file.overheadBytes = open.size - content.size
    if (content.size === 0) return undefined
    const subject = this.subjectOf(file, content, isSettled)

    const isOverwritten = sample !== undefined && !(await continues(content, sample))
    if (position !== undefined && !isOverwritten && (await continuesOwn(subject, position, positions))) {
      if (mayHaveReusedInode(subject, position)) this.#logTakeover(subject, position)
    } else {
      if (cause === 'event') throw new FileChanged()
      if (isOverwritten || !isUnstored(file)) {
        if (isOverwritten) inventory.noteOverwritten(file)
        else inventory.startOver(file)
        if (cause === 'listing' && !subject.isRotated) throw new Overwritten()
      }
      inventory.release(file)
      file.position = undefined
      const found = await this.identify(subject)
      if (found !== undefined && 'reason' in found) return found
      if (found === undefined && !positions.hasRoom) return noRoom(positions.otherNames)
      if (found !== undefined) this.#logTakeover(subject, found)
      position = found ?? positions.create()
      inventory.assign(file, position)
    }
    return this.#storeListed(file, open, subject, position)
  }

  async #storeListed(
    file: TrackedFile,
    open: OpenFile,
    subject: Subject,
    position: Position,
  ): Promise<Doubt | undefined> {
    const inventory = this.#inventory
    const { content } = subject
    if (content.size > position.offset) await open.sync()
    inventory.noteStored(file, position)
    await this.store(subject, position, () => inventory.noteStored(file, position))

    const rest = content.size - position.offset
    return rest === 0 ? undefined : unterminated(rest)
  }

  subjectOf(file: TrackedFile, content: Content, isSettled: boolean): Subject {
    const { path, name } = file
    const keepsRest = this.#context.options.unterminated === 'keep' && isSettled
    const other = activeOf(file, this.#inventory)
    const active = other && { path: other.path, stem: placeOf(other.name).stem }
    return { ...this.#inventory.inodeOf(file), ...placeOf(name), path, name, content, isSettled, keepsRest, active }
  }

  /** Returns undefined for a new file. */
  async identify(subject: Subject): Promise<Position | Doubt | undefined> {
    const { options, positions, signal, notify } = this.#context
    const verdict = await identify(subject, positions.all, signal)
    if (verdict.kind === 'continues') return verdict.position

    let replaced = verdict.kind === 'new' ? verdict.replaces : undefined
    if (verdict.kind === 'doubt') {
      if (verdict.doubt.reason !== 'edited' || options.edited !== 'store') return verdict.doubt
      replaced = verdict.doubt.position!
      // A short copy from copytruncate looks like a new file with a long banner, and skipping that would lose lines.
      if (positions.hasRoom && subject.content.size < replaced.offset && isRotatedCopy(subject, replaced))
        notify('warn', { path: subject.path }, 'a rotated file may repeat stored lines')
    }
    if (replaced !== undefined && positions.hasRoom) this.#losses.noteReplaced(replaced, subject.path)
    return undefined
  }

  #logTakeover(subject: Subject, position: Position): void {
    const { clock, settleMs, notify } = this.#context
    const { isSkipped, level, message } = describeTakeover(subject, position, clock.monotonic() - settleMs)
    if (isSkipped) this.counts.skippedFiles++
    notify(level, { path: subject.path, offset: position.offset }, message)
  }

  /** Appends what follows the position. */
  async store(subject: Subject, position: Position, onProgress: () => void): Promise<void> {
    const { log, clock, positions, notify, options } = this.#context
    const { path, content, keepsRest } = subject
    const reading = { ...options, log, clock, path, keepsRest }
    const logZeros = (level: 'info' | 'warn', offset: number) =>
      notify(level, { path, offset }, 'a file has a run of zero bytes')

    for await (const batch of readBatches(content, position, reading)) {
      // After an earlier file of this name, zeros at the start are the hole that copytruncate leaves.
      if (position.offset === 0 && content.holeBytes > 0)
        logZeros(positions.all.some(({ stem }) => stem === subject.stem) ? 'info' : 'warn', 0)
      if (batch.zerosAt !== undefined) logZeros('warn', batch.zerosAt)
      await positions.append(position, fingerprintAt(batch, subject, position), batch.entries, () => {
        this.counts.entries += batch.entries.length
        this.counts.invalidLines += batch.invalidLines
      })
      onProgress()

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

/** Returns undefined if the content ends in zeros, which a writer with a memory map fills later. */
async function sampleOf(content: Content): Promise<Prefix | undefined> {
  const [last] = await content.read(Math.max(0, content.size - 1), content.size)
  return last ? prefixOf(content) : undefined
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
