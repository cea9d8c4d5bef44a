import { backoffDelay } from '../util/backoff.js'
import { pauseOrAbort, settlesWithin, systemClock } from '../util/clock.js'
import type { Reporter } from './reporter.js'
import type { Spool } from './spool.js'

/** An append that takes this long stalls the queue. pino gives up on a transport after 10 s. */
const STALL_MS = 5000
/** A write that takes this long gives up the lines that its later lines would push out of the buffer. */
const TRIM_MS = 3000
/** At exit, pino allows another 10 s for closing, of which the spool needs up to 3 s. */
const EXIT_STALL_MS = 7000
const MAX_RETRY_DELAY_MS = 1000
/** What a stalled queue holds in memory. */
const MAX_QUEUED_BYTES = 64 << 20
const MAX_BATCH_BYTES = 1 << 20
const UNSTORABLE: readonly unknown[] = ['WAL_ENTRY_TOO_LARGE', 'WAL_BATCH_TOO_LARGE', 'WAL_INVALID_ENTRY']
const LF = 0x0a

/**
 * Passes lines to the spool in order, and repeats an append until it succeeds.
 *
 * A write normally waits until its lines are stored, so a burst loses nothing. It must not wait for a full or broken
 * disk, as `wal.writable()` would: pino would then buffer without limit and hang at exit. So the queue stalls if an append
 * fails twice or hangs. Until one succeeds, it then accepts writes at once and drops its oldest lines beyond
 * MAX_QUEUED_BYTES.
 */
export class LineQueue {
  readonly #spool: Spool
  readonly #reporter: Reporter
  /** A sixteenth of the buffer is one segment, which is what a full buffer drops at a time. */
  readonly #batchBytes: number
  /** Each block has one or more complete lines. */
  readonly #blocks: Buffer[] = []
  #queuedBytes = 0
  /** The block that is being stored. It is no longer in #blocks. Undefined if the queue is empty. */
  #current: Buffer | undefined
  /** The start of a line whose end has not been written yet. */
  #partial: Buffer = Buffer.alloc(0)
  #isStalled = false
  /** Wakes the write that waits for the current append. */
  #onOutcome = () => {}
  readonly #closed = new AbortController()

  constructor(spool: Spool, reporter: Reporter) {
    this.#spool = spool
    this.#reporter = reporter
    this.#batchBytes = Math.min(MAX_BATCH_BYTES, Math.floor(spool.maxBytes / 16))
  }

  async write(chunk: Buffer): Promise<void> {
    const bytes = Buffer.concat([this.#partial, chunk])
    const end = bytes.lastIndexOf(LF) + 1
    this.#partial = bytes.subarray(end)
    if (end === 0) return

    this.#enqueue(bytes.subarray(0, end))
    if (this.#current === undefined) void this.#storeAll()

    // A write of 4 MiB takes 1,024 appends to the smallest buffer, which is longer than pino waits at exit.
    const trim = () => this.#dropOldest(this.#spool.maxBytes + this.#batchBytes, 'buffer full, oldest lines dropped')
    const cancelTrim = systemClock.setTimer(trim, TRIM_MS)
    await this.#waitUnlessStalled(STALL_MS)
    cancelTrim()

    if (this.#isStalled) this.#dropOldest(MAX_QUEUED_BYTES, 'cannot store lines, oldest lines dropped')
  }

  async close(): Promise<void> {
    if (this.#partial.length > 0) await this.write(Buffer.of(LF))
    // The disk may have recovered or only be slow, so even a stalled queue waits for one more attempt.
    this.#isStalled = false
    await this.#waitUnlessStalled(EXIT_STALL_MS)
    this.#closed.abort()

    const unstored = this.#current === undefined ? this.#blocks : [this.#current, ...this.#blocks]
    const lines = unstored.reduce((sum, block) => sum + splitLines(block).length, 0)
    if (lines > 0) this.#reporter.report('cannot store lines, dropped at exit', { lines })

    await this.#spool.close()
    this.#reporter.flush()
  }

  /** Cuts `bytes` into blocks. A line that is longer than a batch gets its own, so that it can only fail alone. */
  #enqueue(bytes: Buffer): void {
    for (let start = 0; start < bytes.length; ) {
      const lastFittingEnd = bytes.lastIndexOf(LF, start + this.#batchBytes - 1) + 1
      const end = lastFittingEnd > start ? lastFittingEnd : bytes.indexOf(LF, start) + 1
      this.#blocks.push(bytes.subarray(start, end))
      start = end
    }
    this.#queuedBytes += bytes.length
  }

  /** Removes the oldest blocks, as many as fit into one batch and at least one. A stall leaves many small ones. */
  #dequeue(): Buffer {
    let count = 1
    let bytes = this.#blocks[0]!.length
    while (count < this.#blocks.length && bytes + this.#blocks[count]!.length <= this.#batchBytes) {
      bytes += this.#blocks[count]!.length
      count++
    }
    this.#queuedBytes -= bytes
    return Buffer.concat(this.#blocks.splice(0, count))
  }

  async #waitUnlessStalled(timeoutMs: number): Promise<void> {
    while (this.#current !== undefined && !this.#isStalled) {
      const outcome = new Promise<void>(resolve => {
        this.#onOutcome = resolve
      })
      const isInTime = await settlesWithin(systemClock, outcome, timeoutMs)
      if (!isInTime) this.#stall(`No append has finished for ${timeoutMs} ms`)
    }
  }

  #stall(reason: unknown): void {
    this.#isStalled = true
    this.#reporter.report('cannot store lines, will retry', { reason })
    this.#onOutcome()
  }

  #dropOldest(keptBytes: number, message: string): void {
    while (this.#queuedBytes > keptBytes) {
      const lines = splitLines(this.#dequeue()).length
      this.#reporter.report(message, { lines })
    }
  }

  /** Never rejects. */
  async #storeAll(): Promise<void> {
    while (this.#blocks.length > 0 && !this.#closed.signal.aborted) {
      this.#current = this.#dequeue()
      await this.#store(splitLines(this.#current))
      this.#current = undefined
      this.#isStalled = false
      this.#onOutcome()
    }
  }

  /** An append with an unknown outcome is repeated too, because a duplicate is better than a lost line. */
  async #store(lines: string[]): Promise<void> {
    const { signal } = this.#closed
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        return await this.#spool.append(lines)
      } catch (reason) {
        if (UNSTORABLE.includes(Object(reason).code))
          return this.#reporter.report('unstorable lines skipped', { lines: lines.length, reason })
        // One failure is normal when the process that owned the log has died.
        if (failures > 0) this.#stall(reason)
      }
      await pauseOrAbort(systemClock, backoffDelay(failures, 20, MAX_RETRY_DELAY_MS), signal).catch(() => undefined)
    }
  }
}

function splitLines(block: Buffer): string[] {
  return block.toString('utf8', 0, block.length - 1).split('\n')
}
