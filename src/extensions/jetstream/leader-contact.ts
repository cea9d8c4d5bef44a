import type { NatsConnection } from '@nats-io/nats-core'

/** Counted from the first failure, which comes 2 to 4 s into an outage. An election is usually over 9 s into it. */
const PATIENCE_MS = 8000
const MAX_PATIENCE_MS = 32_000

/**
 * Moves a connection away from a server that has lost its peers. Such a server still answers the client's pings, so the
 * client would stay with it, although the other servers have a leader.
 *
 * From here, that looks the same as a cluster without a majority, where moving does not help. So the wait doubles with
 * each move. The connection belongs to the application, and an answer for any of its logs shows that it is still useful.
 */
export class LeaderContact {
  readonly #connection: NatsConnection
  /** The monotonic times of the first and the last failure on this server since the last answer. */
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
      this.#outage = { since: now, lastFailedAt: now }
    this.#outage.lastFailedAt = now
    if (now - this.#outage.since < this.#patienceMs(info.server_id)) return false

    this.#outage = undefined
    this.#moves++
    this.#leftServerId = info.server_id
    this.#connection.reconnect().catch(() => undefined) // It is closing, which the log learns by itself.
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
