import type { Position } from '../../common/position.js'

/**
 * What the next write of a checkpoint owes to a seek. Only a write that began after the seek settles that, because one
 * that was already running stores an older position.
 */
export class UnstoredSeek {
  /** A start or seek position that is not stored yet. Resuming from anything earlier would undo the user's choice. */
  position: Position | undefined
  /**
   * Lets a seek replace whatever another process has stored, because it does not depend on that. If that process is still
   * running, its next write fails.
   */
  takesOver = false
  #rewind: Position | undefined

  /** Whether a seek has gone back, and no write that began after it has succeeded. Later seeks do not change that. */
  get hasRewind(): boolean {
    return this.#rewind !== undefined
  }

  markRewind(position: Position): void {
    this.#rewind = position
  }

  /** Called as a write begins. Returns the function to call if it succeeds. */
  beginWrite(takesOver: boolean): () => void {
    const { position } = this
    const rewind = this.#rewind
    return () => {
      if (this.#rewind === rewind) this.#rewind = undefined
      if (this.position !== position) return
      this.position = undefined
      if (takesOver) this.takesOver = false
    }
  }
}
