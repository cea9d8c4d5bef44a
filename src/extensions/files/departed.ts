/* Stores the last lines of files that have left the folder, from their open descriptors. */
import { contentOf } from './content.js'
import type { Context } from './context.js'
import { continues, type Known, mayBeSameFile, prefixOf } from './fingerprint.js'
import type { HeldFiles } from './held.js'
import { provesTooLittle, type Subject } from './identity.js'
import { type Inventory, isOlder, isUnstored, type TrackedFile } from './inventory.js'
import type { Losses } from './losses.js'
import { FileChanged, ignoreUnreadable, OpenFile, unlessChanged } from './open-file.js'
import type { Position } from './positions.js'
import type { Visitor } from './visitor.js'

export class DepartedReader {
  readonly #context: Context
  readonly #inventory: Inventory
  readonly #held: HeldFiles
  readonly #losses: Losses
  readonly #visitor: Visitor

  constructor(context: Context, inventory: Inventory, held: HeldFiles, losses: Losses, visitor: Visitor) {
    this.#context = context
    this.#inventory = inventory
    this.#held = held
    this.#losses = losses
    this.#visitor = visitor
  }

  /** Call it before the listed files are visited. Returns false if the folder must be listed again. */
  async readAll(): Promise<boolean> {
    const held = this.#held
    const { listing } = this.#inventory
    try {
      for (const file of held.departed()) {
        // A listing can miss a file that is being renamed.
        if (listing.files.has(file.key)) await held.release(file)
        else if (!(await held.borrow(file, open => this.#readOpen(file, open)).catch(unlessChanged))) {
          await held.close(file)
        }
      }
      return true
    } catch (error) {
      ignoreUnreadable(error)
      return false
    }
  }

  /** Returns whether the file must stay open. */
  async #readOpen(file: TrackedFile, open: OpenFile): Promise<boolean> {
    const inventory = this.#inventory
    const isInDoubt = isUnstored(file) && file.doubt !== undefined && file.doubt.reason !== 'unterminated'
    if (isInDoubt || open.stats.size < file.stats.size) return false
    inventory.observe(file, open.stats)
    const isSettled = inventory.isSettled(file)
    const content = await contentOf(open, file.overheadBytes)
    if (file.sample !== undefined && !(await continues(content, file.sample))) return false
    if (file.position !== undefined) this.#losses.noteKnownEnd(file.position)
    if (content.size === file.storedBytes) return !isSettled

    const subject = this.#visitor.subjectOf(file, content, isSettled)
    const position = await this.#positionOf(file, subject)
    if (position === undefined) {
      file.sample = await prefixOf(content)
      inventory.depart(file, content.size)
      return false
    }
    inventory.assign(file, position)
    this.#losses.noteKnownEnd(position)
    await open.sync()
    await this.#visitor.store(subject, position, () => inventory.noteStored(file, position))
    return !isSettled
  }

  /** Returns undefined if the bytes must be left to a listed file, or abandoned. */
  async #positionOf(file: TrackedFile, subject: Subject): Promise<Position | undefined> {
    const { positions } = this.#context
    if (isUnstored(file)) {
      const seen = { ...subject, ...(file.sample ?? (await prefixOf(subject.content))) }
      if (!positions.hasRoom || (await this.#isOutranked(file, seen))) return undefined
      return (await this.#visitor.identify(subject)) === undefined ? positions.create() : undefined
    }
    const position = file.position!
    const isOwn = position.holder === undefined && position.producerId !== undefined && mayBeSameFile(subject, position)
    if (!isOwn || !(await continues(subject.content, position))) return undefined
    return (await this.#isOutranked(file, position)) ? undefined : position
  }

  /**
   * Whether a listed file continues the position. If the position moved past that file, it would look edited. That file
   * then takes the departed one's place before their successor.
   */
  async #isOutranked(file: TrackedFile, position: Known): Promise<boolean> {
    const inventory = this.#inventory
    // A copy of bytes that no position of this file covers may already have a position of its own.
    const mayHaveStoredCopy = isUnstored(file) || file.sample !== undefined
    const mayContinue = (other: TrackedFile) =>
      isUnstored(other) ? inventory.isDue(other) : mayHaveStoredCopy && !isOlder(other.stats, file.stats)
    for (const other of inventory.files.filter(mayContinue)) {
      const outranks = await OpenFile.use(other.path, this.#context.signal, async open => {
        if (!inventory.isInodeOf(other, open.stats)) throw new FileChanged()
        const subject = this.#visitor.subjectOf(other, await contentOf(open, other.overheadBytes), false)
        // What is stored may be no more than a banner, which the next file of this name repeats.
        const known = other.path === file.path || !isUnstored(other) ? { ...position, ...file.sample } : position
        return !provesTooLittle(subject, known) && continues(subject.content, known)
      }).catch(unlessChanged)
      if (!outranks) continue
      other.firstPath = file.firstPath
      return true
    }
    return false
  }
}
