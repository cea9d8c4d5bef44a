import type { DroppedEntries, ReaderBuffer } from '../../common/backend/cursor.js'
import type { Entry } from '../../common/types/entries.js'
import { entryLine, runOf } from './entry-line.js'

const NO_ENTRIES: readonly Entry<unknown>[] = []

/**
 * The entries of a `lineCursor()` that readable({ as: 'ndjson' }) has not pushed yet. A run is taken line by line, like
 * single entries, so it changes neither the size of a chunk nor what a truncation can take back.
 */
export class LineBuffer implements ReaderBuffer<unknown> {
  #entries = NO_ENTRIES
  #position = 0
  /** How much has been taken of the run at `#position`. */
  #takenLines = 0
  #takenCharacters = 0
  #highestTaken = 0

  get isEmpty(): boolean {
    return this.#entries === NO_ENTRIES
  }

  fill(entries: readonly Entry<unknown>[]): void {
    if (entries.length > 0) this.#reset(entries)
  }

  /** Takes at least one line, and stops after the line that reaches `length` characters. The buffer must not be empty. */
  take(length: number): string {
    let text = this.#takeFromEntry(length)
    while (text.length < length && !this.isEmpty) text += this.#takeFromEntry(length - text.length)
    return text
  }

  drop(): DroppedEntries {
    const resumeAt = this.isEmpty ? undefined : this.#entries[this.#position]!.index + this.#takenLines
    this.#reset(NO_ENTRIES)
    return { resumeAt, highestReturned: this.#highestTaken }
  }

  #takeFromEntry(length: number): string {
    const entry = this.#entries[this.#position]!
    const run = runOf(entry)
    if (run === undefined) {
      this.#finishEntry(entry.index)
      return entryLine(entry)
    }

    const start = this.#takenCharacters
    const end = run.text.indexOf('\n', start + Math.max(0, length - 1)) + 1
    if (end === 0 || end === run.text.length) {
      this.#finishEntry(entry.index + run.count - 1)
      return run.text.slice(start)
    }

    const nextIndex = indexOfLine(run.text, end)
    this.#takenCharacters = end
    this.#takenLines = nextIndex - entry.index
    this.#highestTaken = Math.max(this.#highestTaken, nextIndex - 1)
    return run.text.slice(start, end)
  }

  #finishEntry(lastIndex: number): void {
    this.#highestTaken = Math.max(this.#highestTaken, lastIndex)
    this.#takenLines = this.#takenCharacters = 0
    if (++this.#position === this.#entries.length) this.#reset(NO_ENTRIES)
  }

  #reset(entries: readonly Entry<unknown>[]): void {
    this.#entries = entries
    this.#position = this.#takenLines = this.#takenCharacters = 0
  }
}

/** Every line begins with its index. Reading it is cheaper than counting the lines before it. */
function indexOfLine(text: string, start: number): number {
  return Number(text.slice(start + '{"index":'.length, text.indexOf(',', start)))
}
