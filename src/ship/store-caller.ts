import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { pauseOrAbort } from '../util/clock.js'
import type { ArchiveStore, StoreCallOptions, StoredObject } from './store.js'
import { StoreError } from './store-error.js'

/** Requests made so far, by call, with those that were repeated. */
export interface StoreRequests {
  put: number
  get: number
  delete: number
  list: number
  /** Of these, how many were made because the same one had failed. */
  retried: number
}

export interface CallerOptions {
  store: ArchiveStore
  clock: Clock
  /** Ends what is under way, and what waits to be tried again. */
  signal: AbortSignal
  /** A call has as long as this and, for each byte, what `minBytesPerSecond` leaves it. */
  deadlineMs: number
  minBytesPerSecond: number
  /** How often a call is made at most before its error is given to the caller. Default: for ever. */
  attempts?: number
  /** Told of every call that failed and is made again. */
  onRetry?: (retry: { call: string; error: unknown; attempt: number; delayMs: number }) => void
}

const FIRST_DELAY_MS = 100
const LONGEST_DELAY_MS = 30_000
/** Where there is no space somebody has to make some. */
const FIRST_DELAY_FULL_MS = 1_000
const LONGEST_DELAY_FULL_MS = 60_000
/** Small objects arrive at once or not at all; of an object that is asked for the size may not be known. */
const UNKNOWN_SIZE_BYTES = 16 << 20

/**
 * Makes the calls of a store: each within a deadline, and the same one again, after a wait that grows and varies, as long as its
 * outcome is not known. So a call settles with an outcome, or with an error that another attempt would not change.
 */
export class StoreCaller {
  readonly store: ArchiveStore
  readonly requests: StoreRequests = { put: 0, get: 0, delete: 0, list: 0, retried: 0 }
  readonly #options: CallerOptions

  constructor(options: CallerOptions) {
    this.#options = options
    this.store = options.store
  }

  get signal(): AbortSignal {
    return this.#options.signal
  }

  putIfAbsent(name: string, bytes: Uint8Array): Promise<'created' | 'exists'> {
    return this.#call('put', `storing ${name}`, bytes.length, options => this.store.putIfAbsent(name, bytes, options))
  }

  /** As `putIfAbsent`, a single time: for whoever has to know what became of each request. */
  putOnce(name: string, bytes: Uint8Array): Promise<'created' | 'exists'> {
    this.requests.put++
    return this.#within(bytes.length, options => this.store.putIfAbsent(name, bytes, options))
  }

  get(name: string, range?: { start: number; end: number }): Promise<Buffer | undefined> {
    const bytes = range === undefined ? UNKNOWN_SIZE_BYTES : range.end - range.start
    return this.#call('get', `reading ${name}`, bytes, async options => {
      const got = await this.store.get(name, range === undefined ? options : { ...options, range })
      return got && Buffer.from(got.buffer, got.byteOffset, got.byteLength)
    })
  }

  delete(name: string): Promise<void> {
    return this.#call('delete', `deleting ${name}`, 0, options => this.store.delete(name, options))
  }

  list(prefix: string): Promise<StoredObject[]> {
    return this.#call('list', `listing ${prefix}`, UNKNOWN_SIZE_BYTES, options => this.store.list(prefix, options))
  }

  #call<R>(
    kind: 'put' | 'get' | 'delete' | 'list',
    call: string,
    bytes: number,
    work: (options: StoreCallOptions) => Promise<R>,
  ): Promise<R> {
    return this.again(call, () => {
      this.requests[kind]++
      return this.#within(bytes, work)
    })
  }

  /** Does it, and again, after a while, where what it was refused with may pass. */
  async again<R>(call: string, work: () => Promise<R>): Promise<R> {
    const { clock, signal, attempts = Number.POSITIVE_INFINITY, onRetry } = this.#options
    for (let attempt = 1; ; attempt++) {
      signal.throwIfAborted()
      try {
        return await work()
      } catch (error) {
        signal.throwIfAborted()
        if (!mayPass(error) || attempt >= attempts) throw error
        const delayMs = delayAfter(attempt, error)
        onRetry?.({ call, error, attempt, delayMs })
        this.requests.retried++
        await pauseOrAbort(clock, delayMs, signal)
      }
    }
  }

  /** The store's call may ignore the signal: the deadline ends the wait for it all the same. */
  #within<R>(bytes: number, work: (options: StoreCallOptions) => Promise<R>): Promise<R> {
    const { clock, signal, deadlineMs, minBytesPerSecond } = this.#options
    const withinMs = deadlineMs + (bytes / minBytesPerSecond) * 1000
    const ender = new AbortController()
    return new Promise<R>((resolve, reject) => {
      const end = (reason: unknown) => {
        ender.abort(reason)
        reject(reason)
      }
      const unsubscribe = onAbort(signal, end)
      const late = () =>
        end(new StoreError('unknown', `${this.store.name} gave no answer within ${Math.round(withinMs)} ms.`))
      const cancel = clock.setTimer(late, withinMs, { keepAlive: true })
      work({ signal: ender.signal })
        .then(resolve, reject)
        .finally(() => {
          cancel()
          unsubscribe()
        })
    })
  }
}

function mayPass(error: unknown): boolean {
  return !(error instanceof StoreError) || error.kind === 'unknown' || error.kind === 'full'
}

/** Twice as long each time, and for no two callers the same. */
function delayAfter(attempt: number, error: unknown): number {
  const isFull = error instanceof StoreError && error.kind === 'full'
  const first = isFull ? FIRST_DELAY_FULL_MS : FIRST_DELAY_MS
  const longest = isFull ? LONGEST_DELAY_FULL_MS : LONGEST_DELAY_MS
  const delayMs = Math.min(longest, first * 2 ** (attempt - 1))
  return delayMs / 2 + (Math.random() * delayMs) / 2
}
