import type { NatsConnection } from '@nats-io/nats-core'
import { bestEffort } from '../../util/promises.js'

/** Outlasts an election, which begins 4 to 9 s after the loss of a leader. */
const PATIENCE_MS = 10_000
const MAX_PATIENCE_MS = 40_000
/** The first failure of an outage counts for no longer, because this process may have been frozen during the request. */
const MAX_FIRST_REQUEST_MS = 2000

/**
 * Moves a connection away from a server that has lost its peers. Such a server still answers the client's pings, so the
 * client would stay with it, although the other servers have a leader.
 *
 * From here, that looks the same as a cluster without a majority, where moving does not help. So the wait doubles with
 * each move. The connection belongs to the application, and an answer for any of its logs shows that it is still useful.
 */
export class LeaderContact {
  readonly #connection: NatsConnection
  /** In monotonic time. Ends with an answer or a reconnect. */
  #outage: { since: number; lastFailedAt: number } | undefined
  /** The moves since the last answer. */
  #moves = 0
  #leftServerId: string | undefined

  constructor(connection: NatsConnection) {
    this.#connection = connection
  }

  onAnswer(): void {
    this.#outage = undefined
    this.#moves = 0
  }

  onReconnect(): void {
    this.#outage = undefined
  }

  /** Call when a request that was sent at `sentAt` has reached no leader. Returns whether the connection now moves. */
  onFailure(sentAt: number, now: number): boolean {
    const { info } = this.#connection
    if (info?.cluster === undefined || !mayReconnect(this.#connection)) return false

    // Nothing is known about a time in which nobody has asked.
    if (this.#outage === undefined || sentAt - this.#outage.lastFailedAt > PATIENCE_MS)
      this.#outage = { since: Math.max(sentAt, now - MAX_FIRST_REQUEST_MS), lastFailedAt: now }
    this.#outage.lastFailedAt = now
    if (now - this.#outage.since < this.#patienceMs(info.server_id)) return false

    this.#outage = undefined
    this.#moves++
    this.#leftServerId = info.server_id
    void bestEffort(this.#connection.reconnect()) // It is closing, which the log learns by itself.
    return true
  }

  #patienceMs(serverId: string): number {
    // The client can know a server twice, by its name and by the address that the cluster advertises.
    if (this.#moves === 1 && serverId === this.#leftServerId) return 0
    return Math.min(PATIENCE_MS * 2 ** this.#moves, MAX_PATIENCE_MS)
  }
}

/** With the option `reconnect: false`, reconnect() closes the connection. The client's types omit its options. */
function mayReconnect(connection: NatsConnection): boolean {
  return (connection as { options?: { reconnect?: boolean } }).options?.reconnect === true
}
