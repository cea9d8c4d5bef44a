/*
 * Warns of lines that may be missing. Compression and copytruncate also make a file vanish or replace it, so the other
 * files are examined first. Nothing here decides what is stored.
 */
import { basename } from 'node:path'
import { contentOf } from './content.js'
import type { Context } from './context.js'
import { continues } from './fingerprint.js'
import type { HeldFiles } from './held.js'
import { PROOF_BYTES } from './identity.js'
import { type Departure, hasChanged, type Inventory, isOlder, isUnstored, type TrackedFile } from './inventory.js'
import { namesWithoutDate, placeOf, withoutRotationSuffix } from './names.js'
import { FileChanged, IncompleteFile, ignoreUnreadable, OpenFile } from './open-file.js'
import type { Position } from './positions.js'

/** A new file that has the name of a stored one, whose last lines may be in no file. */
interface Replacement {
  readonly path: string
  /** That of the stored file at the time. It changes when another file continues the position. */
  readonly producerId: string | undefined
}

export class Losses {
  vanishedFiles = 0
  hasWarned = false
  readonly #context: Context
  readonly #inventory: Inventory
  readonly #held: HeldFiles
  readonly #replacements = new Map<Position, Replacement>()
  /** The positions whose end needs no further report. */
  readonly #accountedFor = new WeakSet<Position>()
  readonly #deadlines = new WeakMap<Departure | Replacement, number>()

  constructor(context: Context, inventory: Inventory, held: HeldFiles) {
    this.#context = context
    this.#inventory = inventory
    this.#held = held
  }

  noteReplaced(position: Position, path: string): void {
    if (!this.#replacements.has(position)) this.#replacements.set(position, { path, producerId: position.producerId })
  }

  /** The position's file was open when it departed, so its size is known. */
  noteKnownEnd(position: Position): void {
    this.#accountedFor.add(position)
  }

  /** A listing must have followed these departures, because the one that found them may have missed the copy. */
  async reportVanished(departures: readonly Departure[]): Promise<void> {
    const inventory = this.#inventory
    const due = departures.filter(each => inventory.departures.has(each) && !this.#held.isReading(each))
    if (due.length === 0) return

    const undecided = new Set<Departure>()
    for (const file of inventory.files.reverse()) {
      const sought = due.filter(departure => missingBytes(departure) > 0 && mayHold(file, departure))
      if (sought.length === 0) continue
      await this.#search(file, sought).catch(error => {
        ignoreUnreadable(error)
        if (error instanceof IncompleteFile) for (const departure of sought) undecided.add(departure)
      })
    }
    this.#context.signal.throwIfAborted()
    for (const departure of due) if (!undecided.has(departure) || this.#isOverdue(departure)) this.#conclude(departure)
  }

  /** Call it after a complete scan. */
  reportReplaced(): void {
    for (const [position, replacement] of this.#replacements)
      if (!this.#inventory.files.some(isUnidentified) || this.#isOverdue(replacement))
        this.#concludeReplaced(position, replacement)
  }

  /** The call ends, and reads no more. What looks like a rotation by its names is left to the next call. */
  reportRest(): void {
    const { files, departures } = this.#inventory
    for (const departure of departures)
      if (!files.some(file => looksLikeCopy(file, departure))) this.#conclude(departure)
    const waiting = files.filter(isUnidentified).map(file => placeOf(file.name))
    for (const [position, replacement] of this.#replacements)
      if (!waiting.some(({ stem, isRotated }) => isRotated && stem === position.stem))
        this.#concludeReplaced(position, replacement)
  }

  #search(file: TrackedFile, departures: readonly Departure[]): Promise<void> {
    return OpenFile.use(file.path, this.#context.signal, async open => {
      if (!this.#inventory.isInodeOf(file, open.stats)) throw new FileChanged()
      const content = await contentOf(open, file.overheadBytes)
      for (const departure of departures) {
        // A copy can lack the last bytes of the sample. Only a file that vanished right after its first listing has neither.
        const { sample, position } = departure
        const known = sample !== undefined && content.size >= sample.offset ? sample : (position ?? sample)
        if (known !== undefined && !(await continues(content, known))) continue
        // The departed size includes the part of a hole that no visit had measured.
        const measuredHoleBytes = Math.max(0, Number(departure.stats.size) - departure.size)
        const size = content.size + Math.max(0, content.holeBytes - measuredHoleBytes)
        departure.safeBytes = Math.max(departure.safeBytes, size)
      }
    })
  }

  /** A file that is never completed must not hold back a warning for longer than `settleMs`. */
  #isOverdue(report: Departure | Replacement): boolean {
    const { clock, settleMs } = this.#context
    if (!this.#deadlines.has(report)) this.#deadlines.set(report, clock.monotonic() + settleMs)
    return clock.monotonic() >= this.#deadlines.get(report)!
  }

  #conclude(departure: Departure): void {
    const bytes = missingBytes(departure)
    if (!this.#inventory.departures.delete(departure) || bytes <= 0) return
    this.vanishedFiles++
    this.#warn({ path: departure.path, bytes }, 'a file vanished before it was read to its end')
  }

  #concludeReplaced(position: Position, { path, producerId }: Replacement): void {
    this.#replacements.delete(position)
    if (position.holder !== undefined || position.producerId !== producerId || this.#accountedFor.has(position)) return
    const hasCopy = this.#inventory.files.some(({ doubt }) => doubt?.position === position && doubt.isRoutine)
    const hasExpired = position.isRotated && position.wasListed && !placeOf(path).isRotated
    if (hasCopy || hasExpired) return
    this.#accountedFor.add(position)
    this.#warn({ path, offset: position.offset }, 'a file was replaced, and is stored from its start')
  }

  #warn(fields: object, message: string): void {
    this.hasWarned = true
    this.#context.notify('warn', fields, message)
  }
}

function missingBytes({ size, safeBytes, sample, position }: Departure): number {
  // With a sample, the position may have gone on in a file with other bytes.
  return size - Math.max(safeBytes, sample === undefined ? (position?.offset ?? 0) : 0)
}

/** Whether it may yet turn out to continue a position. */
function isUnidentified(file: TrackedFile): boolean {
  const { doubt } = file
  return isUnstored(file) && (hasChanged(file) || (doubt?.isLasting === false && doubt.reason !== 'unterminated'))
}

/** Whether the file is worth comparing. A few equal bytes prove little, so they count only in what looks like a copy. */
function mayHold(file: TrackedFile, departure: Departure): boolean {
  const { sample, position, stats, path } = departure
  if (file === position?.holder || looksLikeCopy(file, departure)) return true
  const knownBytes = (sample ?? position)?.offset ?? 0
  const isMirror = knownBytes > 0 && file.path === path && file !== departure.file
  return isMirror || (knownBytes >= PROOF_BYTES && file.stats.ctimeNs >= stats.mtimeNs)
}

/** Whether it has the name and the time that compression or copytruncate would give it. */
function looksLikeCopy(file: TrackedFile, { file: original, path, stats, wasRemoved }: Departure): boolean {
  if (file === original || path.endsWith('.gz') || (wasRemoved && !file.path.endsWith('.gz'))) return false
  if (isOlder(file.stats, stats)) return false
  const name = basename(file.path)
  const stems = [withoutRotationSuffix(name), ...namesWithoutDate(name)].filter(stem => stem !== name)
  return stems.includes(withoutRotationSuffix(basename(path)))
}
