import { RUN_HOOKS } from '../../consumers/delivery/run-hooks.js'
import { describeError, reasonOf } from '../../core/errors.js'
import { isWorking } from '../../core/status.js'
import type { Entry, RunOptions, Wal, WalConsumer } from '../../index.js'
import { type Clock, pauseOrAbort } from '../../util/clock.js'
import { deferred } from '../../util/waiters.js'
import { createSender, defaultPolicy, type ForwardOptions, isRejection, isThrottled } from '../http/forward.js'
import { HttpError } from '../http/response.js'
import { CONSUMER, countUnsent } from './buffers.js'
import type { Problem, Reporter } from './reporter.js'

const RESTART_DELAY_MS = 10_000
/** A single failed request is not worth a report. */
const REPORTED_ATTEMPT = 3
/** Sending is stuck after this attempt. */
const STUCK_ATTEMPT = 8

export interface Sending {
  clock: Clock
  forwarding: ForwardOptions<string>
  reporter: Reporter
}

interface ForwarderConfig extends Sending {
  wal: Wal<string>
  /** See `RefusedLines`. */
  refused: { add(line: Entry<string>, refusal: unknown): Promise<void>; sync(): Promise<void> }
  /** Set for the buffer of this process, which gets new lines. */
  isOwn?: boolean
  /** Set for a pass over refused lines, which must end although they return to the log. */
  lastIndex?: number
}

/** Sends the lines of one log until it is stopped. Nobody is there to help it, so no method rejects. */
export class Forwarder {
  readonly #config: ForwarderConfig
  readonly #consumer: WalConsumer<string>
  /** Undefined if the log gets no more lines: it is adopted, this is a pass, or the process exits. */
  #lingerMs: number | undefined
  /** Ends the pause after a failed run. */
  #pause = new AbortController()
  /** Why the last request or run has failed, unless a request has succeeded since. */
  #failure: unknown
  /** Where the last run stopped with EIO. */
  #ioErrorAt: number | undefined
  #hasStartedOver = false
  #isStopped = false
  /** Where a pass ends. */
  #lastIndex: number | undefined

  readonly #sent = deferred<number>()
  /** Without a linger, resolves with the index of the last line, once every line is sent, moved or skipped. */
  readonly sent = this.#sent.promise
  readonly #stuck = deferred<void>()
  /** Resolves the first time that sending keeps failing. The attempts continue. */
  readonly stuck = this.#stuck.promise

  constructor(config: ForwarderConfig) {
    const { wal, forwarding, reporter, isOwn } = config
    this.#config = config
    this.#lastIndex = config.lastIndex
    this.#lingerMs = isOwn ? forwarding.lingerMs : undefined

    this.#consumer = wal.consumer(CONSUMER).on('retry', ({ attempt }) => {
      if (attempt >= REPORTED_ATTEMPT) reporter.report('cannot send, will retry', { reason: this.#failure })
      if (attempt >= STUCK_ATTEMPT) this.#stuck.resolve()
    })
    // With `retry.whenExhausted: 'skip'`, lines are given up without a dead letter.
    this.#consumer.on('skip', ({ error }) => this.#reportSkip(error))
    void this.#forward()
  }

  get remaining(): Problem {
    return { lines: countUnsent(this.#config.wal, this.#consumer), reason: this.#failure }
  }

  /** Ends a linger or a backoff by starting a new run, and resolves once everything is sent. */
  async hurry(): Promise<void> {
    this.#lingerMs = undefined
    if (!this.#isActive || this.remaining.lines === 0) return

    await this.#consumer.drain().catch(() => undefined)
    this.#pause.abort()
    await this.sent
  }

  /** Makes a pass end with this line. The lines after it stay unprocessed. */
  endAt(index: number): void {
    this.#lastIndex = index
    this.#watchForEnd()
  }

  /** Aborts the request in flight and stores the checkpoint. The log stays open. */
  async stop(): Promise<void> {
    this.#isStopped = true
    this.#pause.abort()
    await this.#consumer.close().catch(() => undefined)
  }

  get #isActive(): boolean {
    return isWorking(this.#config.wal) && !this.#isStopped
  }

  async #forward(): Promise<void> {
    const { clock, reporter } = this.#config
    while (this.#isActive) {
      try {
        const running = this.#run()
        if (this.#lingerMs === undefined) this.#watchForEnd()
        await running
      } catch (reason) {
        const canContinue = this.#isActive && (await this.#getPast(reason).catch(() => false))
        if (canContinue || !this.#isActive) continue

        // For example, the checkpoint cannot be stored. That can succeed later.
        this.#failure = reason
        reporter.report('forwarding stopped, will retry', { reason })
        this.#pause = new AbortController()
        await pauseOrAbort(clock, RESTART_DELAY_MS, this.#pause.signal).catch(() => undefined)
        if (this.#ioErrorAt === undefined) this.#stuck.resolve()
      }
    }
    this.#stuck.resolve()
  }

  #watchForEnd(): void {
    const index = this.#lastIndex ?? this.#config.wal.committedIndex
    // If this wait fails, so does the run.
    this.#consumer.waitForProcessed(index).then(
      () => this.#sent.resolve(index),
      () => undefined,
    )
  }

  #run(): Promise<void> {
    const { forwarding, refused } = this.#config
    const { send, runOptions } = createSender(this.#consumer, forwarding)
    const handler: typeof send = async (lines, context) => {
      // Stopping abandons this call, so its lines stay unprocessed.
      if (lines.firstIndex > (this.#lastIndex ?? Infinity)) return void this.stop()
      await send(lines, context)
      this.#failure = undefined
    }

    // A pass will probably be refused again. Halving a full chunk down to one line could take a short job's whole exit.
    const firstChunkSize = this.#lastIndex === undefined ? undefined : 1
    return this.#consumer.run(handler, {
      ...runOptions,
      lingerMs: this.#lingerMs,
      onError: this.#onError,
      deadLetter: this.#deadLetter,
      maxRejectionsInRow: Infinity,
      // `onLost` would report a drop only after the outage that has caused it.
      onLost() {},
      ...{ [RUN_HOOKS]: { ...runOptions[RUN_HOOKS], firstChunkSize, beforeCheckpoint: () => refused.sync() } },
    })
  }

  // ---- failed requests

  readonly #onError: RunOptions<string>['onError'] = (error, lines, failed) => {
    const isExplained = error instanceof HttpError && (error.status < 500 || isThrottled(error))
    const advice = 'If the sink limits the size of a request, lower chunkMaxBytes'
    this.#failure = failed.canSplit && !isExplained ? `${reasonOf(describeError(error, 900))}. ${advice}` : error
    return isRefusal(error) ? 'dead-letter' : defaultPolicy<string>({})(error, lines, failed)
  }

  /** Also gets the lines that `maxAgeMs` or `retry.attempts` gives up. */
  readonly #deadLetter = async (line: Entry<unknown>, reason: unknown): Promise<void> => {
    const { wal, refused, reporter, isOwn, lastIndex } = this.#config
    if (!isRefusal(reason)) return this.#reportSkip(reason)

    try {
      await refused.add(line as Entry<string>, reason)
    } catch (cause) {
      // The line stays unless new lines would wait behind it. The error has no code, which #getPast() would misread.
      if (!isOwn || !this.#isActive) throw new Error('Cannot store a refused line', { cause })
      return reporter.report('cannot store refused lines, dropped', { lines: 1, reason: cause })
    }
    if (lastIndex === undefined)
      reporter.report(`refused lines moved to ${wal.directory}/refused, will retry`, { lines: 1, reason })
  }

  #reportSkip(reason: unknown): void {
    this.#config.reporter.report('undelivered lines skipped', { lines: 1, reason })
  }

  // ---- corruption

  /** Moves the consumer past damage, which nobody will come to repair. Resolves to false after any other error. */
  async #getPast(reason: unknown): Promise<boolean> {
    const { wal, reporter } = this.#config
    const { code, segment, index } = Object(reason)
    const isAboutCheckpoint = code === 'WAL_CORRUPT' && (segment ?? index) === undefined
    if (isAboutCheckpoint || code === 'WAL_MISMATCH' || code === 'WAL_TRUNCATED') {
      if (this.#hasStartedOver) return false
      this.#hasStartedOver = true
      reporter.report('position lost, sending the buffer again', { reason: withoutAdvice(reason) })
      await this.#consumer.seek('start')
      return true
    }

    // A reader may have to pass the damage to find later lines in its segment, so new lines go to another.
    const from = wal.committedIndex + 1 - this.remaining.lines
    const isInActiveSegment = from >= wal.segments().at(-1)!.firstIndex
    if (isDamage(reason) && isInActiveSegment) await wal.rotate().catch(() => undefined)

    // A bad sector gives EIO, but so does a network volume for a moment. It counts if it happens twice at one line.
    const isFirstIoError = isDamage(reason) && code === 'WAL_IO' && this.#ioErrorAt !== from
    this.#ioErrorAt = isFirstIoError ? from : undefined
    if (!isDamage(reason) || isFirstIoError) return false

    const end = wal.committedIndex + 1
    const to = await this.#findReadable(from, end)
    // Until a later line can be read, EIO may be about the device and not about these lines.
    if (to === from || (to === end && code === 'WAL_IO')) return false

    reporter.report('corrupt lines skipped', { lines: to - from, reason: withoutAdvice(reason) })
    await this.#consumer.seek(to)
    return true
  }

  /** Returns the index at which the damage ends, or `end`. The steps double until one has passed it, and then halve. */
  async #findReadable(from: number, end: number): Promise<number> {
    let [damaged, readable] = [from - 1, from]
    for (let step = 1; readable < end && !(await this.#canRead(readable)); step *= 2) {
      damaged = readable
      readable = Math.min(readable + step, end)
    }

    while (readable - damaged > 1) {
      const middle = Math.floor((damaged + readable) / 2)
      if (await this.#canRead(middle)) readable = middle
      else damaged = middle
    }
    return readable
  }

  /** Reads as the consumer does. `get()` verifies less. */
  async #canRead(index: number): Promise<boolean> {
    try {
      for await (const _ of this.#config.wal.replay({ from: index })) break
      return true
    } catch (error) {
      if (isDamage(error)) return false
      throw error
    }
  }
}

/** A firewall answers 403 because of a request's content. */
function isRefusal(error: unknown): boolean {
  return isRejection(error) || (error instanceof HttpError && error.status === 403 && !isThrottled(error))
}

/** The later sentences of an error say what a person should do, which is not needed here. */
function withoutAdvice(error: unknown): string {
  return reasonOf(error).split('. ')[0]!
}

function isDamage(error: unknown): boolean {
  const { code, cause } = Object(error)
  return code === 'WAL_CORRUPT' || (code === 'WAL_IO' && Object(cause).code === 'EIO')
}
