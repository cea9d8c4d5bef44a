import { Random } from '../../../helpers/random.js'
import { after, clock, SECOND } from '../time.js'

/** What a sink knows about an entry. */
export interface Item {
  readonly id: number
  readonly key: string | undefined
  readonly createdAt: number
}

/**
 * An outage or a lasting trait. With `keyPrefix`, it concerns only the entries of those keys. `status` replaces the 503 of
 * an outage, or the 400 of a refusal.
 */
export type SinkFault = { keyPrefix?: string | undefined; status?: number | undefined } & (
  | { kind: 'hang' | 'refuse' }
  | { kind: 'down'; retryAfterMs?: number | undefined }
  | { kind: 'slow'; msPerEntry: number }
  | { kind: 'flaky'; probability: number }
  /** Stores the entries, and then answers 504, like a gateway that has lost the answer. */
  | { kind: 'store-then-fail'; probability: number }
  | { kind: 'poison'; every: number }
  | { kind: 'age'; olderThanMs: number }
  | { kind: 'size'; maxEntries: number; status: number }
  | { kind: 'rate'; intervalMs: number; sendsRetryAfter?: boolean | undefined }
)

export interface Reply {
  /** An HTTP status, or 0 if the caller has aborted. */
  status: number
  retryAfterMs?: number | undefined
  /** Set if the sink has stored the entries, although the status says otherwise. */
  isStored?: boolean
}

type ActiveFault = SinkFault & { until: number; nextAllowedAt: number }

/** A service that stores all entries of a request or none. */
export class Sink {
  readonly #latencyMs: number
  readonly #random: Random
  #faults: ActiveFault[] = []

  constructor(latencyMs: number, seed: number) {
    this.#latencyMs = latencyMs
    this.#random = new Random(seed)
  }

  add(fault: SinkFault, until: number): void {
    const active = { ...fault, until, nextAllowedAt: 0 }
    this.#faults = [...this.#faults, active].sort((a, b) => rankOf(a) - rankOf(b))
    after(until - clock.now, () => (this.#faults = this.#faults.filter(other => other !== active)))
  }

  get faults(): readonly SinkFault[] {
    return this.#faults
  }

  has(...kinds: SinkFault['kind'][]): boolean {
    return this.#faults.some(fault => kinds.includes(fault.kind))
  }

  /** Whether it has faults, and all of them are of these kinds. */
  hasOnly(...kinds: SinkFault['kind'][]): boolean {
    return this.#faults.length > 0 && this.#faults.every(fault => kinds.includes(fault.kind))
  }

  /** Whether the entry fails however and whenever it is sent. */
  blocks(item: Item): boolean {
    return this.#faults.some(fault => BLOCKING.includes(fault.kind) && concerns(fault, item))
  }

  /** Whether a request with these entries can succeed. */
  accepts(items: readonly Item[]): boolean {
    const isTooLarge = this.#faults.some(fault => fault.kind === 'size' && items.length > fault.maxEntries)
    return !isTooLarge && !items.some(item => this.blocks(item))
  }

  hangs(items: readonly Item[]): boolean {
    return this.#faults.some(fault => fault.kind === 'hang' && items.some(item => concerns(fault, item)))
  }

  /** How long it takes to answer, unless it hangs. */
  latencyOf(items: readonly Item[]): number {
    const delayOf = (fault: SinkFault) =>
      fault.kind === 'slow' ? fault.msPerEntry * items.filter(item => concerns(fault, item)).length : 0
    return this.#faults.reduce((sum, fault) => sum + delayOf(fault), this.#latencyMs)
  }

  request(items: readonly Item[], signal?: AbortSignal): Promise<Reply> {
    if (signal?.aborted) return Promise.resolve({ status: 0 })
    const { delayMs, reply } = this.#answer(items)
    return new Promise(resolve => {
      const abort = () => {
        timer.cancel()
        resolve({ status: 0 })
      }
      const timer = after(delayMs, () => {
        signal?.removeEventListener('abort', abort)
        resolve(reply)
      })
      signal?.addEventListener('abort', abort)
    })
  }

  #answer(items: readonly Item[]): { delayMs: number; reply: Reply } {
    let delayMs = this.#latencyMs
    let failure: Reply | undefined
    for (const fault of this.#faults) {
      const count = items.reduce((sum, item) => sum + Number(concerns(fault, item)), 0)
      if (count === 0) continue

      if (fault.kind === 'slow') delayMs += Math.min(fault.msPerEntry * count, fault.until - clock.now)
      if (fault.kind === 'hang') delayMs = Math.max(delayMs, fault.until - clock.now)
      // Nothing is stored of a request that another fault refuses.
      if (failure === undefined || failure.isStored) failure = this.#failure(fault, count) ?? failure
      if (failure?.status === 429) break
    }
    return { delayMs, reply: failure ?? { status: 200 } }
  }

  #failure(fault: ActiveFault, count: number): Reply | undefined {
    switch (fault.kind) {
      case 'slow':
        return undefined
      case 'hang':
        return { status: 504 }
      case 'down':
        return { status: fault.status ?? 503, retryAfterMs: fault.retryAfterMs }
      case 'flaky':
        return this.#random.chance(fault.probability) ? { status: fault.status ?? 503 } : undefined
      case 'store-then-fail':
        return this.#random.chance(fault.probability) ? { status: 504, isStored: true } : undefined
      case 'size':
        return count > fault.maxEntries ? { status: fault.status } : undefined
      case 'rate': {
        const waitMs = Math.ceil((fault.nextAllowedAt - clock.now) / SECOND) * SECOND
        if (waitMs > 0) return { status: 429, retryAfterMs: fault.sendsRetryAfter ? waitMs : undefined }
        fault.nextAllowedAt = clock.now + fault.intervalMs
        return undefined
      }
      default:
        return { status: fault.status ?? 400 }
    }
  }
}

/** The order in which faults answer. A rate limiter stands in front of the service, which examines nothing in an outage. */
function rankOf({ kind }: SinkFault): number {
  if (kind === 'rate') return 0
  return kind === 'down' || kind === 'hang' ? 1 : 2
}

const BLOCKING: readonly SinkFault['kind'][] = ['down', 'hang', 'refuse', 'poison', 'age']

function concerns(fault: SinkFault, item: Item): boolean {
  if (fault.keyPrefix !== undefined && !item.key?.startsWith(fault.keyPrefix)) return false
  if (fault.kind === 'poison') return item.id % fault.every === 3
  return fault.kind !== 'age' || clock.now - item.createdAt > fault.olderThanMs
}
