// What the clients of the service share: its servers, and the record of what was sent, acknowledged and broken.
import type { SharedWal } from '../../../../src/extensions/shared/index.js'
import type { Wal } from '../../../../src/index.js'
import type { Deferred } from '../../../../src/util/waiters.js'
import type { Random } from '../../../helpers/random.js'
import { clock, SECOND, sleep } from '../time.js'
import type { Process } from '../world/processes.js'

export const TIMEOUT_MS = 2 * SECOND
export const RETRY_MS = 300
/** The longest time between two attempts of a paused log. */
const MAX_BACKOFF_MS = 5 * SECOND
/** The errors that a fault explains. ECONNRESET stands for a server that has died. */
export const RETRIED = [
  'ECONNRESET',
  'WAL_CLOSED',
  'WAL_FAILED',
  'WAL_IO',
  'WAL_NO_SPACE',
  'WAL_OUTCOME_UNKNOWN',
  'WAL_TIMEOUT',
]

export const codeOf = (error: Error) => String(error.name === 'AbortError' ? error.name : (Object(error).code ?? error))

export interface Server {
  readonly process: Process
  readonly exit: Deferred<'ECONNRESET'>
  /** Undefined until the process has joined. */
  wal?: SharedWal<unknown>
  /** Set once it is the owner. */
  owned?: Wal<unknown>
  /** Set when close() is called: the highest index that was acknowledged by then. */
  acknowledgedAtClose?: number
}

export class Cluster {
  readonly servers = new Set<Server>()
  /** When each record was first handed to a stream. */
  readonly sentAt = new Map<unknown, number>()
  /** The reports of all write streams, which are up to date at any moment. */
  readonly reports: { lastIndex: number | undefined }[] = []
  /** The highest index that was passed to truncateBefore(). */
  trimmedBefore = 1
  /** Until when the log may be paused by a full disk. */
  pausedUntil = -Infinity
  #troubledUntil = -Infinity

  get owner(): Server | undefined {
    return [...this.servers].find(({ wal }) => wal?.isOwner)
  }

  get acknowledgedIndex(): number {
    return Math.max(0, ...this.reports.map(({ lastIndex = 0 }) => lastIndex))
  }

  async connect(random: Random): Promise<Server> {
    for (; ; await sleep(RETRY_MS)) {
      const server: Server | undefined = random.pick(...this.servers)
      if (server?.wal !== undefined) return server
    }
  }

  /** Records a fault. A clean handover is none. */
  trouble(forMs: number): void {
    this.#troubledUntil = Math.max(this.#troubledUntil, clock.now + forMs + TIMEOUT_MS)
  }

  /** A paused log doubles its delay after each failed attempt. Truncations cause attempts too, so it can soon be the longest. */
  diskIsFull(forMs: number): void {
    this.pausedUntil = clock.now + forMs + MAX_BACKOFF_MS
    this.#troubledUntil = Math.max(this.#troubledUntil, this.pausedUntil)
  }

  wasTroubled(since: number): boolean {
    return since <= this.#troubledUntil
  }

  /** Whether a stream that began at `since` may fail with this code. */
  explains(code: string, server: Server, since: number): boolean {
    if (code === 'ECONNRESET') return true
    if (code === 'WAL_CLOSED') return server.acknowledgedAtClose !== undefined
    return RETRIED.includes(code) && this.wasTroubled(since)
  }
}
