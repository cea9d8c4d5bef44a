import { WalError } from '../../core/errors.js'
import type { Logger } from '../../core/types.js'
import { isMissing } from '../../file-system/errno.js'
import { ioError } from '../../file-system/io-error.js'
import type { FileSystem } from '../../file-system/types.js'
import type { Segment } from '../../segments/model/segment.js'
import { isCompressed } from '../../segments/reading/open-segment.js'
import { backoffDelay } from '../../util/backoff.js'
import type { Clock } from '../../util/clock.js'
import type { FileWriter } from '../writing/file-writer.js'
import type { Rewriter } from './rewriter.js'

export interface CompressionHost {
  fs: FileSystem
  clock: Clock
  logger: Logger
  writer: Pick<FileWriter<never>, 'store' | 'maintain' | 'recordCompaction'>
  rewriter: Pick<Rewriter, 'enqueue' | 'rewrite'>
}

const MIN_RETRY_MS = 1000
const MAX_RETRY_MS = 60_000

/**
 * Compresses sealed segments, oldest first. Each is a job of its own, so `compact()` waits for one segment at most. The
 * files are the only record of progress, so the next open continues whatever a crash or `close()` has interrupted.
 */
export class BackgroundCompression {
  readonly #host: CompressionHost
  /** Segments that are compressed, or too corrupt for it. */
  readonly #done = new WeakSet<Segment>()
  #isRunning = false
  #again = false
  #isStopped = false
  #failures = 0
  #cancelRetry: (() => void) | undefined

  constructor(host: CompressionHost) {
    this.#host = host
  }

  /** Starts a pass, or queues one if a pass is running. */
  check(): void {
    this.#again = true
    if (!this.#isRunning) void this.#run()
  }

  /** The rewriter aborts the current job. */
  stop(): void {
    this.#isStopped = true
    this.#cancelRetry?.()
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    this.#isRunning = true
    this.#cancelRetry?.()
    let isComplete = true
    while (this.#again && !this.#isStopped) {
      this.#again = false
      isComplete = await this.#pass()
    }
    this.#isRunning = false
    if (isComplete || this.#isStopped) this.#failures = 0
    else {
      const delayMs = backoffDelay(this.#failures++, MIN_RETRY_MS, MAX_RETRY_MS)
      this.#cancelRetry = this.#host.clock.setTimer(() => this.check(), delayMs)
    }
  }

  /** Resolves with false if a segment must be tried again. */
  async #pass(): Promise<boolean> {
    const { rewriter, writer, logger } = this.#host
    const { store } = writer
    let isComplete = true
    for (const segment of store.segments.slice(0, -1)) {
      if (this.#done.has(segment)) continue
      try {
        if (await rewriter.enqueue(signal => this.#compress(segment, signal))) this.#done.add(segment)
        else isComplete = false
      } catch (cause) {
        if (this.#isStopped) break
        if (isMissing(cause) && !store.segments.includes(segment)) continue
        const error = ioError('compressing', segment.path, cause)
        logger.warn({ path: segment.path, error }, 'cannot compress a segment')
        const code = error instanceof WalError ? error.code : undefined
        if (code === 'WAL_CORRUPT') this.#done.add(segment)
        else isComplete = false
        if (code === 'WAL_NO_SPACE') break
      }
    }
    return isComplete
  }

  /** Resolves with false if the rewrite was discarded. */
  async #compress(segment: Segment, signal: AbortSignal): Promise<boolean> {
    const { fs, rewriter, writer } = this.#host
    if (await isCompressed(fs, segment)) return true
    if ((await rewriter.rewrite(segment, { signal, compress: true })) === undefined) return false
    // Followers keep the old file open, and with it its disk space, until the manifest tells them.
    await writer.maintain(() => writer.recordCompaction(undefined))
    return true
  }
}
