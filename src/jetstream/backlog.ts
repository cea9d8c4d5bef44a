import type { WalError } from '../core/errors.js'
import { CommitWaiters } from './commit-waiters.js'

/** What was accepted and is not committed, in bytes, and who waits for it. */
export class Backlog {
  readonly commits = new CommitWaiters()
  readonly drains = new CommitWaiters()
  #bytes = 0
  readonly #highWaterMark: number
  readonly #onDrain: () => void
  /** The mark was passed since a drain was told. */
  #needsDrain = false

  constructor(highWaterMark: number, onDrain: () => void) {
    this.#highWaterMark = highWaterMark
    this.#onDrain = onDrain
  }

  get bytes(): number {
    return this.#bytes
  }

  get isAboveMark(): boolean {
    return this.#bytes > this.#highWaterMark
  }

  get isLow(): boolean {
    return this.#bytes <= this.#highWaterMark / 2
  }

  add(bytes: number): void {
    this.#bytes += bytes
    this.#needsDrain ||= this.isAboveMark
  }

  remove(bytes: number): void {
    this.#bytes -= bytes
  }

  clear(): void {
    this.#bytes = 0
  }

  /** Everything up to an index is committed. `mayDrain`: who waits for room may go on. */
  settle(committedIndex: number, mayDrain: boolean): void {
    this.commits.settle(committedIndex)
    if (!mayDrain || !this.isLow) return
    this.drains.settle(1)
    if (this.#needsDrain) this.#onDrain()
    this.#needsDrain = false
  }

  rejectAll(error: WalError): void {
    this.commits.rejectAbove(0, () => error)
    this.drains.rejectAbove(0, () => error)
  }
}
