import type { LogStatus } from '../core/backend.js'
import { isError } from '../core/errors.js'
import type { Chunk, ConsumerChunk, Entry, RunDecision, RunOptions } from '../core/types.js'
import { invalidOption, show, wrongType } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { deadLetterOf } from './dead-letter.js'

const DEFAULT_RETRY = { attempts: 10, minDelayMs: 100, maxDelayMs: 10_000 }
const DECISIONS: readonly unknown[] = ['stop', 'retry', 'skip', 'dead-letter']

/** What a handler is told beside its entries. */
export interface HandlerContext {
  signal: AbortSignal
  position: string
}

export type Handler<T> = (entries: ConsumerChunk<T>, context: HandlerContext) => unknown

/** Told of what becomes of entries whose handler fails. */
export interface AttemptEvents<T> {
  retrying(failed: { entry: Entry<T>; error: unknown; attempt: number; delayMs: number; firstFailedAt: number }): void
  /** It has ended: processed, or one of the two below. */
  settled(entry: Entry<T>): void
  skipped(entry: Entry<T>, error: unknown): void
  deadLettered(entry: Entry<T>, error: unknown): void
}

export interface AttemptsConfig<T> {
  handler: Handler<T>
  options: RunOptions<T>
  clock: Clock
  /** From 0 on and below 1. */
  random: () => number
  log: { readonly status: LogStatus }
  signal: AbortSignal
  /** As the user's signal does it. */
  stop: () => void
  positioned: (chunk: Chunk<T>) => ConsumerChunk<T>
  events: AttemptEvents<T>
}

export interface Failure {
  readonly error: unknown
}

/** Calls the handler, and goes by what the user wants to become of entries that it fails with. */
export class Attempts<T> {
  readonly #config: AttemptsConfig<T>
  readonly #retry: typeof DEFAULT_RETRY
  readonly #onError: NonNullable<RunOptions<T>['onError']>
  readonly #whenSpent: Exclude<RunDecision, 'retry'>
  readonly #deadLetter: ((entry: Entry<T>, error: unknown) => Promise<void>) | undefined
  #isInCall = false
  /** Of what is in hand: aborted when the position is set anew. */
  #hand = new AbortController()

  constructor(config: AttemptsConfig<T>) {
    this.#config = config
    const { onError, retry, deadLetter } = config.options
    this.#retry = { ...DEFAULT_RETRY, ...withoutUndefined(retry) }
    const last = deadLetter === undefined ? 'stop' : 'dead-letter'
    this.#whenSpent = retry?.then ?? last
    this.#onError = onError ?? (retry === undefined ? last : 'retry')
    this.#deadLetter = deadLetter && deadLetterOf(deadLetter)
    if (deadLetter === undefined && [this.#onError, this.#whenSpent].includes('dead-letter')) throw nowhereToPut()
  }

  /** The handler is in its synchronous part: whoever stops the run from there cannot wait for its end. */
  get isInCall(): boolean {
    return this.#isInCall
  }

  /** The position was set anew: what has failed is not tried again, and a pause before that is cut short. */
  giveUp(): void {
    this.#hand.abort()
    this.#hand = new AbortController()
  }

  /** Aborted once what is in hand now is given up. */
  get hand(): AbortSignal {
    return this.#hand.signal
  }

  async attempt(chunk: Chunk<T>): Promise<Failure | undefined> {
    const { handler, signal, positioned } = this.#config
    const entries = positioned(chunk)
    const context = { signal, position: entries.position }
    try {
      await this.#call(() => handler(entries, context))
      return undefined
    } catch (error) {
      // A log that is being closed refuses what handlers ask of it. That says nothing about the entries: they come again.
      if (['closing', 'closed'].includes(this.#config.log.status)) this.#config.stop()
      return { error }
    }
  }

  /**
   * Tries one entry until it is processed, dropped or put away. False when the run was stopped before, or the position set anew. `known`:
   * the handler has been given just this entry already, and failed.
   */
  async process(entry: Entry<T>, piece: Chunk<T>, known?: Failure): Promise<boolean> {
    const { events, signal, clock } = this.#config
    const givenUp = this.hand
    let failure = known ?? (await this.attempt(piece))
    const firstFailedAt = failure && clock.now()
    for (let attempt = 1; failure !== undefined; attempt++) {
      if (signal.aborted) return false
      const { error } = failure
      const decision = await this.#decide(error, entry, { attempt, firstFailedAt: firstFailedAt! })
      if (decision !== 'retry') {
        await this.#giveUp(decision, entry, error)
        break
      }
      const delayMs = this.#delayMs(attempt)
      events.retrying({ entry, error, attempt, delayMs, firstFailedAt: firstFailedAt! })
      await this.#pause(delayMs, givenUp)
      if (signal.aborted || givenUp.aborted) {
        events.settled(entry)
        return false
      }
      failure = await this.attempt(piece)
    }
    events.settled(entry)
    return true
  }

  async #decide(
    error: unknown,
    entry: Entry<T>,
    failed: { attempt: number; firstFailedAt: number },
  ): Promise<RunDecision> {
    // Nor does what a failed one refuses: none of them is dropped, or put away, for that.
    if (this.#config.log.status === 'failed') return 'stop'
    const onError = this.#onError
    const decision = typeof onError === 'function' ? await onError(error, entry, failed) : onError
    if (!DECISIONS.includes(decision))
      throw wrongType(
        `onError must say 'stop', 'retry' or 'skip', got ${show(decision)} ('dead-letter' may be said too)`,
        {
          cause: error,
        },
      )
    return decision === 'retry' && failed.attempt >= this.#retry.attempts ? this.#whenSpent : decision
  }

  async #giveUp(decision: Exclude<RunDecision, 'retry'>, entry: Entry<T>, error: unknown): Promise<void> {
    const { events } = this.#config
    if (decision === 'stop') throw error
    if (decision === 'skip') return events.skipped(entry, error)
    if (this.#deadLetter === undefined) throw nowhereToPut()
    try {
      await this.#deadLetter(entry, error)
    } catch (storing) {
      throw notPutAway(entry.index, storing, error)
    }
    events.deadLettered(entry, error)
  }

  #call(handler: () => unknown): unknown {
    this.#isInCall = true
    try {
      return handler()
    } finally {
      this.#isInCall = false
    }
  }

  /** Longer from time to time; `jitter` is the part of it that chance decides. */
  #delayMs(attempt: number): number {
    const { minDelayMs, maxDelayMs } = this.#retry
    const { jitter = 0 } = this.#config.options.retry ?? {}
    const part = typeof jitter === 'number' ? jitter : Number(jitter)
    const delayMs = Math.min(maxDelayMs, minDelayMs * 2 ** (attempt - 1))
    return delayMs * (1 - part * this.#config.random())
  }

  /** Cut short when the run is stopped, or the position set anew. */
  #pause(delayMs: number, givenUp: AbortSignal): Promise<void> {
    const { clock, signal } = this.#config
    return new Promise(resolve => {
      const cancel = clock.setTimer(() => finish(), delayMs, { keepAlive: true })
      const leaves = [signal, givenUp].map(each => onAbort(each, () => finish()))
      const finish = () => {
        cancel()
        for (const leave of leaves) leave()
        resolve()
      }
    })
  }
}

/** Both errors are wanted: why the entry could not be stored, and what was wrong with it. */
function notPutAway(index: number, storing: unknown, handling: unknown): AggregateError {
  const reason = isError(storing) ? storing.message : show(storing)
  const error = new AggregateError(
    [storing, handling],
    `Entry ${index} could not be put away as a dead letter: ${reason}`,
  )
  const { code } = Object(storing)
  return code === undefined ? error : Object.assign(error, { code })
}

function nowhereToPut(): Error {
  return invalidOption(
    "'dead-letter' needs the option 'deadLetter' of run(), a log or a function that stores the entry",
  )
}

function withoutUndefined(given: RunOptions<unknown>['retry'] = {}): Partial<typeof DEFAULT_RETRY> {
  return Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined))
}
