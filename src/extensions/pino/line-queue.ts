import type { EntryInput } from '../../index.js'
import { backoffDelay } from '../../util/backoff.js'
import { type Clock, pauseOrAbort, settlesWithin } from '../../util/clock.js'
import type { Reporter } from './reporter.js'
import type { Spool } from './spool.js'

/*
 * At exit, pino waits for each write and then for the close. It checks ten times, a second apart, and throws at the tenth
 * check whatever it finds. Each of these steps therefore has 9 s.
 */

/** An append that takes this long stalls the queue. */
const STALL_MS = 5000
/** A write that takes this long gives up the lines that its later lines would push out of the buffer. */
const TRIM_MS = 3000
/** So does a write that takes this long, even if its appends make progress. */
const WRITE_MS = 8000
/** An early exit waits for the start and the first write in one step. This is left for that write after the slowest start. */
const MIN_FIRST_WRITE_MS = 1000
/** The time for closing, and the part of it in which lines are stored. */
const CLOSE_MS = 8700
const CLOSE_STORE_MS = 7500
const MAX_RETRY_DELAY_MS = 1000
/** What a stalled queue holds in memory. */
const MAX_QUEUED_BYTES = 64 << 20
const MAX_BATCH_BYTES = 1 << 20
const UNSTORABLE: readonly unknown[] = ['WAL_ENTRY_TOO_LARGE', 'WAL_BATCH_TOO_LARGE', 'WAL_INVALID_ENTRY']
const MAX_BYTES_PER_CODE_UNIT = 3

/** One or more complete lines. They stay in the string that pino wrote, because copies in Buffers raise the peak memory. */
interface Block {
  text: string
  bytes: number
  /** When pino wrote them. `maxAgeMs` counts from here, also if they wait in memory for the disk. */
  timestamp: number
}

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
  readonly #clock: Clock
  readonly #reporter: Reporter
  /** Each batch of a burst costs several fsyncs, so a few must fill the buffer before pino gives up at exit. */
  readonly #batchBytes: number
  readonly #blocks: Block[] = []
  #queuedBytes = 0
  /** The lines that are being stored. They are no longer in #blocks. Undefined if the queue is empty. */
  #current: EntryInput<string>[] | undefined
  /** The start of a line whose end has not been written yet. */
  #partial = ''
  #isStalled = false
  /** Wakes the write that waits for the current append. */
  #onOutcome = () => {}
  #writeMs: number
  /** Set at exit: the monotonic time after which no line is stored. */
  #storeBy = Infinity
  readonly #closed = new AbortController()

  constructor(spool: Spool, clock: Clock, reporter: Reporter, startMs: number) {
    this.#spool = spool
    this.#clock = clock
    this.#reporter = reporter
    this.#batchBytes = Math.min(MAX_BATCH_BYTES, Math.floor(spool.maxBytes / 4))
    this.#writeMs = Math.max(MIN_FIRST_WRITE_MS, WRITE_MS - startMs)
  }

  async write(chunk: string): Promise<void> {
    this.#accept(chunk)

    // A write of 4 MiB takes 256 appends to the smallest buffer, which is longer than pino waits at exit.
    const trim = () => this.#dropOldest(this.#spool.maxBytes, 'buffer full, oldest lines dropped')
    const cancelTrim = this.#clock.setTimer(trim, TRIM_MS)
    await this.#waitUnlessStalled(STALL_MS, this.#clock.monotonic() + this.#writeMs)
    this.#writeMs = WRITE_MS
    cancelTrim()

    if (this.#isStalled) this.#dropOldest(MAX_QUEUED_BYTES, 'cannot store lines, oldest lines dropped')
  }

  async close(): Promise<void> {
    const startedAt = this.#clock.monotonic()
    this.#storeBy = startedAt + CLOSE_STORE_MS
    if (this.#partial.length > 0) this.#accept('\n')

    // The disk may have recovered or only be slow, so even a stalled queue waits for one more attempt.
    this.#isStalled = false
    await this.#waitUnlessStalled(CLOSE_STORE_MS, this.#storeBy)
    this.#closed.abort()

    const lines = this.#blocks.reduce((sum, block) => sum + splitLines(block).length, this.#current?.length ?? 0)
    if (lines > 0) this.#reporter.report('cannot store lines, dropped at exit', { lines })

    await this.#spool.close(startedAt + CLOSE_MS)
    this.#reporter.flush()
  }

  /** Starts to store the lines that `chunk` completes. */
  #accept(chunk: string): void {
    const end = chunk.lastIndexOf('\n') + 1
    const lines = end === 0 ? '' : this.#partial + chunk.slice(0, end)
    this.#partial = end === 0 ? this.#partial + chunk : chunk.slice(end)
    if (end === 0) return

    // One lone surrogate would make the log refuse the whole batch.
    this.#enqueue(lines.toWellFormed())
    if (this.#current === undefined) void this.#storeAll()
  }

  #enqueue(lines: string): void {
    for (let start = 0; start < lines.length; ) {
      let block = blockAt(lines, start, this.#batchBytes)
      if (block.bytes > this.#batchBytes) block = blockAt(lines, start, this.#batchBytes / MAX_BYTES_PER_CODE_UNIT)
      this.#blocks.push({ ...block, timestamp: Math.floor(this.#clock.now()) })
      this.#queuedBytes += block.bytes
      start += block.text.length
    }
  }

  /** Removes the oldest blocks, as many as fit into one batch and at least one. A stall leaves many small ones. */
  #dequeue(): EntryInput<string>[] {
    let count = 1
    let { bytes } = this.#blocks[0]!
    while (count < this.#blocks.length && bytes + this.#blocks[count]!.bytes <= this.#batchBytes) {
      bytes += this.#blocks[count]!.bytes
      count++
    }
    this.#queuedBytes -= bytes
    return this.#blocks.splice(0, count).flatMap(splitLines)
  }

  async #waitUnlessStalled(appendMs: number, deadline: number): Promise<void> {
    while (this.#current !== undefined && !this.#isStalled) {
      const outcome = new Promise<void>(resolve => {
        this.#onOutcome = resolve
      })
      const timeoutMs = Math.min(appendMs, deadline - this.#clock.monotonic())
      const isInTime = await settlesWithin(this.#clock, outcome, timeoutMs)
      if (!isInTime) this.#stall('The disk is too slow, or does not answer')
    }
  }

  #stall(reason: unknown): void {
    this.#isStalled = true
    this.#reporter.report('cannot store lines, will retry', { reason })
    this.#onOutcome()
  }

  #dropOldest(keptBytes: number, message: string): void {
    while (this.#queuedBytes > keptBytes) {
      const lines = this.#dequeue().length
      this.#reporter.report(message, { lines })
    }
  }

  /** Never rejects. */
  async #storeAll(): Promise<void> {
    while (this.#blocks.length > 0 && !this.#closed.signal.aborted) {
      this.#current = this.#dequeue()
      const startedAt = this.#clock.monotonic()
      await this.#store(this.#current)
      this.#current = undefined

      // The newest lines say why a program has ended, so they go next if there may be no time for them after another batch.
      const now = this.#clock.monotonic()
      const batchMs = now - Math.max(startedAt, this.#storeBy - CLOSE_STORE_MS)
      if (this.#storeBy < Infinity && now + 3 * batchMs > this.#storeBy && !this.#closed.signal.aborted)
        this.#dropOldest(this.#batchBytes, 'cannot store lines, oldest lines dropped')

      this.#isStalled = false
      this.#onOutcome()
    }
  }

  /** An append with an unknown outcome is repeated too, because a duplicate is better than a lost line. */
  async #store(lines: EntryInput<string>[]): Promise<void> {
    const { signal } = this.#closed
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        return await this.#spool.append(lines)
      } catch (reason) {
        if (UNSTORABLE.includes(Object(reason).code))
          return this.#reporter.report('unstorable lines skipped', { lines: lines.length, reason })
        // The next attempt opens a failed log again.
        if (failures > 0) this.#stall(reason)
      }
      await pauseOrAbort(this.#clock, backoffDelay(failures, 20, MAX_RETRY_DELAY_MS), signal).catch(() => undefined)
    }
  }
}

/** Cuts off the lines that fit into `maxLength`. A longer line gets a block of its own, so that it can only fail alone. */
function blockAt(lines: string, start: number, maxLength: number): Omit<Block, 'timestamp'> {
  const lastFittingEnd = lines.lastIndexOf('\n', start + maxLength - 1) + 1
  const text = lines.slice(start, lastFittingEnd > start ? lastFittingEnd : lines.indexOf('\n', start) + 1)
  return { text, bytes: Buffer.byteLength(text) }
}

function splitLines({ text, timestamp }: Block): EntryInput<string>[] {
  const lines = text.slice(0, -1).split('\n')
  return lines.map(data => ({ data, timestamp }))
}
