import type { LogStatus } from '../core/backend.js'
import type { Chunk, ConsumerChunk, Entry, RunOptions } from '../core/types.js'
import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { type AttemptEvents, Attempts, type Failure, type Handler } from './attempts.js'
import { KeyedExecutor } from './keyed-executor.js'
import type { ConsumerReader } from './reader.js'

export interface RunConfig<T> {
  reader: ConsumerReader<T>
  handler: Handler<T>
  options: RunOptions<T>
  log: { readonly status: LogStatus }
  clock: Clock
  random: () => number
  /** Told before the handler is given something: what it is given counts as handed out last. */
  offer: (chunk: Chunk<T>) => void
  /** Told when the handler is done with it. Throws when positions can no longer be stored. */
  done: (chunk: Chunk<T>) => void
  /** With several entries at a time: everything up to here is processed. Throws as `done` does. */
  passed: (lastIndex: number) => void
  /** The last index that is noted as processed. */
  notedIndex: () => number
  positioned: (chunk: Chunk<T>) => ConsumerChunk<T>
  events: AttemptEvents<T>
}

/** Gives a handler one chunk after the other, or several entries at once, and deals with its failures. */
export class Run<T> {
  /** Settles as `run()` does. */
  readonly ended: Promise<void>
  readonly #config: RunConfig<T>
  readonly #attempts: Attempts<T>
  #lanes: KeyedExecutor<T> | undefined
  /** Settles once the handler is done with what it was given before the position was last set anew. */
  #former: Promise<unknown> | undefined
  readonly #stop = new AbortController()

  constructor(config: RunConfig<T>) {
    this.#config = config
    this.#attempts = new Attempts({ ...config, signal: this.#stop.signal, stop: () => this.stop() })
    this.#lanes = this.#createLanes()
    this.ended = this.#run()
  }

  get isWaitedFor(): boolean {
    return !this.#attempts.isInCall
  }

  get reader(): ConsumerReader<T> {
    return this.#config.reader
  }

  reads(reader: ConsumerReader<T>): boolean {
    return this.reader === reader
  }

  /** Lets the handler finish what it has, then ends. */
  stop(reason?: unknown): void {
    if (this.#stop.signal.aborted) return
    this.#stop.abort(reason)
    this.#config.reader.close()
    this.#lanes?.stop()
  }

  /** The position was set anew: of what was read before only what the handler is at work on is finished. */
  interrupt(): void {
    this.#attempts.giveUp()
    if (this.#lanes === undefined) return
    this.#lanes.stop()
    this.#former = Promise.all([this.#former, this.#lanes.drained()])
    this.#former.catch(() => undefined) // The run itself ends with it.
    this.#lanes = this.#createLanes(this.#former)
  }

  /** Ranges that the filter left nothing of, in order with those that it did. */
  passedOver(chunk: Chunk<T>): void {
    void this.#lanes?.add(chunk).catch(() => undefined) // The run itself ends with it.
  }

  get isConcurrent(): boolean {
    return this.#lanes !== undefined
  }

  /** `former`: what is waited for before the first entry, so that no key is with the handler twice. */
  #createLanes(former?: Promise<unknown>): KeyedExecutor<T> | undefined {
    const { concurrency, key } = this.#config.options
    if (concurrency === undefined && key === undefined) return undefined
    const process = (entry: Entry<T>, piece: Chunk<T>) => this.#attempts.process(entry, piece)
    const isWanted = () => lanes === this.#lanes && !this.#stop.signal.aborted
    const lanes: KeyedExecutor<T> = new KeyedExecutor<T>({
      concurrency: concurrency ?? 1,
      key,
      process: former ? (entry, piece) => former.then(() => isWanted() && process(entry, piece)) : process,
      passed: lastIndex => {
        if (lanes === this.#lanes) this.#config.passed(lastIndex)
      },
      failed: () => this.#config.reader.close(),
    })
    return lanes
  }

  async #run(): Promise<void> {
    const { reader, options } = this.#config
    const unsubscribe = options.signal && onAbort(options.signal, reason => this.stop(reason))
    try {
      for (;;) {
        const chunk = await reader.next()
        if (chunk === undefined || !(await this.#process(chunk))) break
      }
    } finally {
      unsubscribe?.()
      await this.#former
      await this.#lanes?.drained()
    }
  }

  /** False when the run was stopped before the chunk was processed; one that is given up for another position is done with. */
  async #process(chunk: Chunk<T>): Promise<boolean> {
    if (this.reader.isStale) return true
    if (this.#lanes !== undefined) {
      await this.#lanes.add(chunk)
      return !this.#stop.signal.aborted
    }
    this.#config.offer(chunk)
    const failure = await this.#attempts.attempt(chunk)
    if (failure === undefined) {
      this.#config.done(chunk)
      return true
    }
    if (this.#stop.signal.aborted) return false
    return this.#processEach(chunk, failure)
  }

  /** Again one by one, so that only the entries that fail by themselves are judged; what the handler has noted is done with. */
  async #processEach(chunk: Chunk<T>, failure: Failure): Promise<boolean> {
    const noted = this.#config.notedIndex()
    const { hand } = this.#attempts
    for (const [place, entry] of chunk.entries()) {
      if (hand.aborted) return true
      if (entry.index <= noted) continue
      // What the filter dropped goes with the entry before it, and at the front of the chunk with the first.
      const lastIndex = (chunk[place + 1]?.index ?? chunk.lastIndex + 1) - 1
      const piece = Object.assign([entry], { firstIndex: entry.index, lastIndex }) as unknown as Chunk<T>
      this.#config.offer(piece)
      if (!(await this.#attempts.process(entry, piece, chunk.length === 1 ? failure : undefined)))
        return !this.#stop.signal.aborted
      this.#config.offer(piece)
      this.#config.done(piece)
    }
    return true
  }
}
