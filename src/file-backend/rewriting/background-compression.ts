import type { FileSystem } from '../../common/backend/file-system.js'
import { WalError } from '../../common/errors.js'
import type { Logger } from '../../common/types/opening.js'
import { isMissing } from '../../file-system/errno.js'
import { ioError } from '../../file-system/io-error.js'
import { compareChains, type Segment } from '../../segments/model/segment.js'
import { isCompressed } from '../../segments/reading/open-segment.js'
import { backoffDelay } from '../../util/backoff.js'
import type { Clock } from '../../util/clock.js'
import { type Deferred, deferred } from '../../util/waiters.js'
import type { DiskUsage } from '../retention/disk-usage.js'
import type { RetentionManager } from '../retention/retention-manager.js'
import type { FileWriter } from '../writing/file-writer.js'
import type { Rewriter } from './rewriter.js'

export interface CompressionHost {
  fs: FileSystem
  clock: Clock
  logger: Logger
  writer: Pick<FileWriter<never>, 'store' | 'maintain' | 'recordCompaction' | 'sealForRemoval'>
  rewriter: Pick<Rewriter, 'enqueue' | 'rewrite'>
  retention: Pick<RetentionManager, 'check' | 'makeRoomForCopy'>
  usage: Pick<DiskUsage, 'maxBytes' | 'measure'>
  segmentMaxBytes: number
}

const MIN_RETRY_MS = 1000
const MAX_RETRY_MS = 60_000
/** After this many failed passes in a row, the backlog counts as failing. */
const PATIENCE_PASSES = 3

/**
 * Compresses sealed segments, oldest first. Each is a job of its own, so `compact()` waits for one segment at most. The
 * files are the only record of progress, so the next open continues whatever a crash or `close()` has interrupted.
 *
 * A repair, restore or copy is uncompressed, and so can be several times `retention.maxBytes`. The segments that are
 * found at open are therefore a backlog, and retention deletes nothing for that limit until they are compressed. Only
 * 'drop-oldest' stops waiting for a backlog that is failing.
 */
export class BackgroundCompression {
  /** The last failure that is retried, until a pass has none. */
  error: unknown
  readonly #host: CompressionHost
  /** Segments that are compressed, or too corrupt for it. */
  readonly #done = new WeakSet<Segment>()
  /** The chain of the last complete pass. */
  #passed: readonly Segment[] = []
  /** The id of the newest segment in the backlog, or 0. */
  #backlogId: number
  #isRunning = false
  #again = false
  #isStopped = false
  #failures = 0
  #cancelRetry: (() => void) | undefined
  /** Set while somebody waits in retryBacklog(). */
  #attempt: Deferred<void> | undefined

  constructor(host: CompressionHost) {
    this.#host = host
    const { active } = host.writer.store
    // A copy that was written with a larger segment size can be a single segment.
    const isOversized = active.bytes - active.contentStart > host.segmentMaxBytes
    this.#backlogId = host.usage.maxBytes === Infinity ? 0 : active.id - (isOversized ? 0 : 1)
  }

  get backlog(): 'none' | 'moving' | 'failing' | 'stopped' {
    const { segments } = this.#host.writer.store
    const isPending = (segment: Segment) => segment.id <= this.#backlogId && !this.#done.has(segment)
    if (this.#backlogId > 0 && !segments.some(isPending)) this.#backlogId = 0
    if (this.#backlogId === 0) return 'none'
    if (this.#failures >= PATIENCE_PASSES) return 'failing'
    return this.#isStopped ? 'stopped' : 'moving'
  }

  /** Starts a pass, or queues one if a pass is running. */
  check(): void {
    this.#again = true
    if (!this.#isRunning) void this.#run()
  }

  /** Ends the backoff. Resolves when the backlog is compressed, or has failed again. */
  retryBacklog(): Promise<void> {
    this.#attempt ??= deferred()
    const { promise } = this.#attempt
    this.check()
    return promise
  }

  #endAttempt(): void {
    this.#attempt?.resolve()
    this.#attempt = undefined
  }

  /** The rewriter aborts the current job. */
  stop(): void {
    this.#isStopped = true
    this.#cancelRetry?.()
    this.#host.retention.check()
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    this.#isRunning = true
    this.#cancelRetry?.()
    let isComplete = true
    while (this.#again && !this.#isStopped) {
      this.#again = false
      const { segments } = this.#host.writer.store
      isComplete = await this.#pass(segments.slice(compareChains(this.#passed, segments).keptCount))
      if (isComplete) this.#passed = segments
    }
    this.#isRunning = false
    this.#endAttempt()
    if (isComplete) this.error = undefined
    if (isComplete || this.#isStopped) this.#failures = 0
    else {
      const delayMs = backoffDelay(this.#failures++, MIN_RETRY_MS, MAX_RETRY_MS)
      // Appends may be waiting for the backlog.
      const keepAlive = this.backlog === 'moving'
      this.#cancelRetry = this.#host.clock.setTimer(() => this.check(), delayMs, { keepAlive })
      this.#host.retention.check()
    }
  }

  /** Resolves with false if a segment must be tried again. */
  async #pass(segments: readonly Segment[]): Promise<boolean> {
    const { rewriter, writer, logger, retention } = this.#host
    const { store } = writer
    const backlogId = this.#backlogId
    let isComplete = true
    for (const segment of segments.filter(({ sealed, id }) => sealed || id <= backlogId)) {
      if (this.#done.has(segment)) continue
      try {
        if (!segment.sealed) await writer.sealForRemoval()
        if (await rewriter.enqueue(signal => this.#compress(segment, signal))) this.#done.add(segment)
        else isComplete = false
      } catch (cause) {
        if (this.#isStopped) break
        if (isMissing(cause) && !store.segments.includes(segment)) continue
        const error = ioError('compressing', segment.path, cause)
        const code = error instanceof WalError ? error.code : undefined
        if (code === 'WAL_NO_SPACE' && (await retention.makeRoomForCopy(segment))) {
          this.#again = true
          return false
        }
        logger.warn({ path: segment.path, error }, 'cannot compress a segment')
        if (code === 'WAL_CORRUPT') this.#done.add(segment)
        else {
          this.error = error
          isComplete = false
        }
        if (code === 'WAL_NO_SPACE') break
      }
      if (segment.id <= backlogId && this.backlog === 'none') {
        retention.check()
        this.#endAttempt()
      }
    }
    return isComplete
  }

  /** Resolves with false if the rewrite was discarded. */
  async #compress(segment: Segment, signal: AbortSignal): Promise<boolean> {
    const { fs, rewriter, writer, usage } = this.#host
    if (await isCompressed(fs, segment)) return true
    if ((await rewriter.rewrite(segment, { signal, compress: true })) === undefined) return false
    // Retention must know the new size before the backlog ends.
    await usage.measure()
    // Followers keep the old file open, and with it its disk space, until the manifest tells them.
    await writer.maintain(() => writer.recordCompaction(undefined))
    return true
  }
}
