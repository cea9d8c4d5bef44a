import { type PreallocationPolicy, sizes } from '../../core/tuning.js'
import { BLOCK_BYTES, toBlockEnd } from '../../file-system/block.js'
import type { IoTask } from '../../file-system/io-task.js'
import { truncateTask, writeAllTask } from '../../file-system/transfer.js'
import type { File } from '../../file-system/types.js'
import { BouncePoolExhausted, withBounceBuffer } from './bounce.js'

export type PreallocationPlan = PreallocationPolicy & { segmentMaxBytes: number }

/**
 * Zero-fills the active segment ahead of small direct writes. A write that extends a file also needs a file system
 * journal commit to become durable; overwriting allocated blocks does not.
 *
 * Recovery ignores trailing zeros, so a failed preallocation is harmless. The step grows with the bytes written, which
 * keeps small logs small.
 */
export class Preallocator {
  readonly #file: File
  readonly #plan: PreallocationPlan
  /** Block-aligned end of the allocated part of the file. */
  #end: number
  #smallBytes = 0
  #isDisabled = false

  /** `end` is the end offset of the segment's content. */
  constructor(file: File, plan: PreallocationPlan, end: number) {
    this.#file = file
    this.#plan = plan
    this.#end = toBlockEnd(end)
  }

  /**
   * Call before writing a commit to [from, to). Returns a task to run first, or undefined if the range is allocated.
   */
  prepare(from: number, to: number): IoTask<void> | undefined {
    const isSmall = to - from < sizes.smallCommitBytes
    if (isSmall) this.#smallBytes += to - from
    return to <= this.#end ? undefined : this.#allocate(to, isSmall)
  }

  *#allocate(to: number, isSmall: boolean): IoTask<void> {
    const bytes = isSmall && this.#smallBytes >= this.#plan.afterBytes ? this.#stepBytes() : 0
    if (bytes > 0) yield* this.#extend(bytes)
    this.#end = Math.max(this.#end, toBlockEnd(to))
  }

  /** True if there are preallocated blocks after `contentEnd`. */
  extendsPast(contentEnd: number): boolean {
    return this.#end > toBlockEnd(contentEnd)
  }

  onTruncate(length: number): void {
    this.#end = toBlockEnd(length)
  }

  #stepBytes(): number {
    if (this.#isDisabled) return 0
    const bytes = Math.min(this.#smallBytes, this.#plan.maxBytes, this.#plan.segmentMaxBytes - this.#end)
    return bytes - (bytes % BLOCK_BYTES)
  }

  *#extend(bytes: number): IoTask<void> {
    try {
      yield* withBounceBuffer(zeros => this.#writeZeros(zeros, bytes))
      this.#end += bytes
    } catch (error) {
      if (error instanceof BouncePoolExhausted) return
      // The disk is probably full, so release the space. Any other error will also fail the commit.
      this.#isDisabled = true
      yield* this.#rollBack()
    }
  }

  *#writeZeros(zeros: Buffer, bytes: number): IoTask<void> {
    zeros.fill(0, 0, bytes)
    const buffers: Uint8Array[] = []
    for (let left = bytes; left > 0; left -= zeros.length) buffers.push(zeros.subarray(0, Math.min(left, zeros.length)))
    yield* writeAllTask(this.#file, buffers, this.#end)
  }

  *#rollBack(): IoTask<void> {
    try {
      yield* truncateTask(this.#file, this.#end)
    } catch {
      // Trailing zeros are harmless.
    }
  }
}
