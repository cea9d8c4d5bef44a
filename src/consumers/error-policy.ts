import type { Log } from '../core/backend.js'
import { copyEntry, copyEntryOptions } from '../core/entry.js'
import { reasonOf, WalError } from '../core/errors.js'
import { internalsOf } from '../core/internals.js'
import type { ConsumerEvents, DeadLetterLog, Entry, FailedEntry, RunDecision, RunOptions } from '../core/types.js'
import { invalidOption, objectWith, oneOf, optionsOf, rules, show, wrongType } from '../core/validate.js'
import { backoffDelay } from '../util/backoff.js'
import { summarizeError } from './checkpoint.js'
import type { ConsumerState } from './state.js'

const DECISIONS: readonly unknown[] = ['stop', 'retry', 'skip', 'dead-letter']

/** These errors describe the storage, not the entry. They may be retried, but never cause an entry to be dropped. */
const STORAGE_ERRORS: readonly string[] = [
  'WAL_CORRUPT',
  'WAL_IO',
  'WAL_TRUNCATED',
  'WAL_NO_SPACE',
  'WAL_FAILED',
  'WAL_CLOSED',
  'WAL_NOT_FOUND',
  'WAL_OUTCOME_UNKNOWN',
]

export const errorPolicyRules = {
  onError: {
    must: "be 'stop', 'retry', 'skip', 'dead-letter' or a function",
    isType: (value: unknown) => typeof value === 'string' || typeof value === 'function',
    isValid: (value: unknown) => typeof value === 'function' || DECISIONS.includes(value),
  },
  retry: optionsOf({
    attempts: rules.count,
    minDelayMs: rules.duration,
    maxDelayMs: rules.duration,
    jitter: {
      must: 'be true, false or a number from 0 to 1',
      isType: value => typeof value === 'boolean' || typeof value === 'number',
      isValid: value => Number(value) >= 0 && Number(value) <= 1,
    },
    then: oneOf('stop', 'skip', 'dead-letter'),
  }),
  deadLetter: {
    must: 'be a log or a function',
    isType: (value: unknown) => typeof value === 'function' || objectWith('append', 'waitForDurable').isType(value),
  },
}

export interface ErrorPolicyConfig<T> {
  state: ConsumerState<T>
  options: RunOptions<T>
  /** Returns a fresh copy of the entry. */
  decode: (stored: Entry<Buffer>) => Entry<T>
  emit: <K extends keyof ConsumerEvents>(name: K, ...payload: ConsumerEvents[K]) => void
}

export interface FailedAttempt {
  stored: Entry<Buffer>
  entryId: string
  error: unknown
  /** Counts from 1. */
  attempt: number
  firstFailedAt: number
}

/** Implements the `onError`, `retry` and `deadLetter` options of run(). */
export class ErrorPolicy<T> {
  readonly #config: ErrorPolicyConfig<T>
  readonly #onError: NonNullable<RunOptions<T>['onError']>
  readonly #afterLastAttempt: Exclude<RunDecision, 'retry'>

  constructor(config: ErrorPolicyConfig<T>) {
    this.#config = config
    const { onError, retry, deadLetter } = config.options
    const fallback = deadLetter === undefined ? 'stop' : 'dead-letter'
    this.#afterLastAttempt = retry?.then ?? fallback
    this.#onError = onError ?? (retry === undefined ? fallback : 'retry')
    if (deadLetter === undefined && [this.#onError, this.#afterLastAttempt].includes('dead-letter'))
      throw missingDeadLetterError()
    // Compare the backends, because traced() wraps a log in another object.
    if (deadLetter !== undefined && internalsOf(deadLetter)?.log === (config.state.log as object)) {
      throw invalidOption(
        "Option 'deadLetter' of run() must be another log, or the consumer would receive its own dead letters",
      )
    }
  }

  /**
   * Returns the delay before a retry, or undefined if the entry was skipped or dead-lettered. Throws to stop the run.
   */
  async apply(failed: FailedAttempt): Promise<number | undefined> {
    const { state, emit } = this.#config
    const { error, attempt } = failed
    const { index } = failed.stored
    const decision = await this.#decide(failed)
    if (decision === 'retry') {
      const delayMs = this.#delayMs(attempt)
      state.warn({ err: error, index, attempt, delayMs }, 'entry failed, retrying')
      emit('retry', { index, error, attempt, delayMs })
      return delayMs
    }
    if (decision === 'stop' || (error instanceof WalError && STORAGE_ERRORS.includes(error.code))) throw error
    if (decision === 'skip') {
      state.warn({ err: error, index }, 'entry skipped')
      emit('skip', { index, error })
    } else {
      await this.#deadLetter(failed)
      state.warn({ err: error, index }, 'entry dead-lettered')
      emit('deadLetter', { index, error })
    }
    return undefined
  }

  async #decide({ stored, error, attempt, firstFailedAt }: FailedAttempt): Promise<RunDecision> {
    const { state, options } = this.#config
    // A failed log rejects every call that a handler makes, which says nothing about the entry.
    if (state.log.status === 'failed') return 'stop'
    const onError = this.#onError
    const decision =
      typeof onError === 'function'
        ? await onError(error, this.#tryDecode(stored), { attempt, firstFailedAt })
        : onError
    if (!DECISIONS.includes(decision)) {
      const message = `onError must return 'stop', 'retry', 'skip' or 'dead-letter', got ${show(decision)}`
      throw wrongType(message, { cause: error })
    }
    const { attempts = 10 } = options.retry ?? {}
    return decision === 'retry' && attempt >= attempts ? this.#afterLastAttempt : decision
  }

  #delayMs(attempt: number): number {
    const { minDelayMs = 100, maxDelayMs = 10_000, jitter = 0 } = this.#config.options.retry ?? {}
    return backoffDelay(attempt - 1, minDelayMs, maxDelayMs) * (1 - Number(jitter) * Math.random())
  }

  #tryDecode(stored: Entry<Buffer>): FailedEntry<T> {
    try {
      return this.#config.decode(stored)
    } catch {
      return { ...copyEntry(stored), data: undefined, bytes: Buffer.from(stored.data) }
    }
  }

  async #deadLetter(failed: FailedAttempt): Promise<void> {
    const { state, options } = this.#config
    const { deadLetter } = options
    const { stored, error, entryId } = failed
    if (deadLetter === undefined) throw missingDeadLetterError()
    try {
      if (typeof deadLetter !== 'function') await this.#appendDeadLetter(deadLetter, failed)
      else await deadLetter(this.#tryDecode(stored), error, { consumer: state.name, entryId })
    } catch (cause) {
      const message = `Cannot store entry ${stored.index} as a dead letter: ${reasonOf(cause)}`
      const { code } = Object(cause)
      throw Object.assign(new AggregateError([cause, error], message), code !== undefined && { code })
    }
  }

  async #appendDeadLetter(target: DeadLetterLog<unknown>, { stored, error, entryId }: FailedAttempt): Promise<void> {
    const { name, log } = this.#config.state
    const headers = {
      ...stored.headers,
      'walrus-source-index': String(stored.index),
      'walrus-source-id': entryId,
      'walrus-consumer': name,
      'walrus-error': summarizeError(error).message,
    }
    const options = { ...copyEntryOptions(stored), headers }
    const { data, bytes } = this.#tryDecode(stored)
    const internals = internalsOf(target)
    // Copy the stored bytes where possible. Re-encoding would store the upcast value and round large JSON numbers.
    const isVerbatim =
      internals !== undefined &&
      (bytes !== undefined || [log.encoding.name, 'bytes'].includes(internals.log.encoding.name))
    const index = isVerbatim
      ? (internals.log as unknown as Log<unknown>).acceptEncoded([{ ...options, data: stored.data }]).lastIndex
      : await target.append(bytes ?? data, options)
    if (isVerbatim) await internals.log.committed(index)
    // The checkpoint must not pass the entry while power loss could still remove the dead letter.
    await target.waitForDurable(index).catch(error => {
      // A JetStream log may offer no guarantee beyond the commit.
      if (error?.code !== 'WAL_UNSUPPORTED') throw error
    })
  }
}

function missingDeadLetterError(): Error {
  return invalidOption("The 'dead-letter' policy requires the 'deadLetter' option of run(): a log or a function")
}
