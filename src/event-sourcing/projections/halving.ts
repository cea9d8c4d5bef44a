import { reasonOf } from '../../common/errors.js'

/** With the default backoff, five attempts take 1.5 s, which outlasts a limit per second. */
const ATTEMPTS = 5
/** These take 83 s, which outlasts a limit per minute. */
const ATTEMPTS_IF_TRANSIENT = 15

/**
 * Decides when a failing chunk is halved in search of a bad entry.
 *
 * An error does not tell a rate limit from a bad entry, and halving would give each call that a limit admits to a single
 * entry. But if a chunk has failed and then passed unchanged, that error was not about its entries. So the chunks that
 * get the same error later are repeated for longer. They are still halved in the end, because one code can have many causes.
 */
export class Halving {
  /** The kind of error after which the current chunk is repeated unchanged. */
  #pending: string | undefined
  /** The last kind of error that has gone away by itself. */
  #transient: string | undefined
  /** The kind of error for which this class has last halved a chunk, or would have if it could. */
  #cause: string | undefined
  #keepsSize = true

  /** False if the last chunk has failed with the error that caused the halving, and then passed. So size was not the cause. */
  get keepsSize(): boolean {
    return this.#keepsSize
  }

  /** `attempt` counts the failures of this chunk, from 1. */
  afterFailure(error: unknown, attempt: number, canSplit: boolean): 'retry' | 'split' {
    const kind = kindOf(error)
    const isTransient = kind === this.#transient
    const splits = canSplit && attempt >= (isTransient ? ATTEMPTS_IF_TRANSIENT : ATTEMPTS)
    if (splits && isTransient) this.#transient = undefined
    if (splits || (!canSplit && attempt >= ATTEMPTS)) this.#cause = kind
    this.#pending = splits ? undefined : kind
    return splits ? 'split' : 'retry'
  }

  afterSuccess(): void {
    this.#keepsSize = this.#pending === undefined || this.#pending !== this.#cause
    this.#transient = this.#pending ?? this.#transient
    this.#pending = undefined
  }
}

/** The code, or else the message without its numbers, which differ in "try again in 23 s". */
function kindOf(error: unknown): string {
  const { code } = Object(error)
  return typeof code === 'string' || typeof code === 'number' ? String(code) : reasonOf(error).replace(/[\d.]+/g, '')
}
