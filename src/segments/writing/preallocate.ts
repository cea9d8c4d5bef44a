import { type PreallocationPolicy, sizes } from '../../core/tuning.js'
import { BLOCK_BYTES, toBlockEnd } from '../../file-system/block.js'
import type { IoTask } from '../../file-system/io-task.js'
import { truncating, writingAll } from '../../file-system/transfer.js'
import type { File } from '../../file-system/types.js'
import { BounceTaken, bouncing } from './bounce.js'

/** The policy with the size that the segment will not exceed by much. */
export type PreallocationPlan = PreallocationPolicy & { segmentMaxBytes: number }

/**
 * Keeps zeros behind the end of a segment that is written directly in small commits. Each write that extends a file makes the file
 * system write its own journal too before it is durable; writing over zeros that are there does not. Zeros are no evidence of
 * anything, and never decode as anything: to fail at writing them harms nobody. A log of few entries holds few zeros.
 */
export class Preallocator {
  readonly #file: File
  readonly #plan: PreallocationPlan
  /** The file holds content or zeros up to this block. */
  #end: number
  #smallBytes = 0
  #gaveUp = false

  /** `end`: where the content ends. */
  constructor(file: File, plan: PreallocationPlan, end: number) {
    this.#file = file
    this.#plan = plan
    this.#end = toBlockEnd(end)
  }

  /** Call before a commit is written to [from, to). Undefined where nothing is to be done first, as for nearly all small ones. */
  prepare(from: number, to: number): IoTask<void> | undefined {
    const isSmall = to - from < sizes.smallCommitBytes
    if (isSmall) this.#smallBytes += to - from
    return to <= this.#end ? undefined : this.#preparing(to, isSmall)
  }

  *#preparing(to: number, isSmall: boolean): IoTask<void> {
    const bytes = isSmall && this.#smallBytes >= this.#plan.afterBytes ? this.#stepBytes() : 0
    if (bytes > 0) yield* this.#extending(bytes)
    this.#end = Math.max(this.#end, toBlockEnd(to))
  }

  /** Whether the file reaches beyond the block in which the content ends. */
  reachesBeyond(contentEnd: number): boolean {
    return this.#end > toBlockEnd(contentEnd)
  }

  /** The file was cut to `length`. */
  wasCut(length: number): void {
    this.#end = toBlockEnd(length)
  }

  #stepBytes(): number {
    if (this.#gaveUp) return 0
    const bytes = Math.min(this.#smallBytes, this.#plan.maxBytes, this.#plan.segmentMaxBytes - this.#end)
    return bytes - (bytes % BLOCK_BYTES)
  }

  *#extending(bytes: number): IoTask<void> {
    try {
      yield* bouncing(zeros => this.#writing(zeros, bytes))
      this.#end += bytes
    } catch (error) {
      if (error instanceof BounceTaken) return
      // A full disk: what zeros have taken of it others may need. Whatever else it was, the commit will meet it too.
      this.#gaveUp = true
      yield* this.#cutting()
    }
  }

  *#writing(zeros: Buffer, bytes: number): IoTask<void> {
    zeros.fill(0, 0, bytes)
    const pieces: Uint8Array[] = []
    for (let left = bytes; left > 0; left -= zeros.length) pieces.push(zeros.subarray(0, Math.min(left, zeros.length)))
    yield* writingAll(this.#file, pieces, this.#end)
  }

  *#cutting(): IoTask<void> {
    try {
      yield* truncating(this.#file, this.#end)
    } catch {
      // The zeros harm nobody where they are.
    }
  }
}
