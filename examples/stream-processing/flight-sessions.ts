// Session windows on unordered input. A session is a series of an airport's flights that are at most GAP apart.
// A flight that arrives out of order can extend a session at either end, or join two of them.
import type { Entry } from 'walrus-wal'
import type { StateTransaction } from 'walrus-wal/state-store'
import { type Flight, flightOf, GRACE, HOUR, PORTION, pad } from './flight-pipelines.js'

const GAP = HOUR

type Session = { origin: string; start: number; end: number; flights: number }
export type Sessions = {
  /** A flight that is scheduled before this is late, and in no result. */
  watermark: number
  late: number
  /** Each session has two keys: one to find it by its airport, and one to close it in the order of time. */
  [key: `airport/${string}` | `end/${string}`]: Session
}
type Tx = StateTransaction<Sessions, Session>

const keysOf = ({ origin, end }: Session) => [`airport/${origin}/${pad(end)}`, `end/${pad(end)}/${origin}`] as const
const gapBefore = (time: number) => pad(Math.max(0, time - GAP))

export function countSessions(entry: Entry<Flight>, tx: Tx) {
  const { origin, scheduled } = flightOf(entry)
  if (scheduled > entry.timestamp + GRACE) throw new Error('The time is in the future')
  const watermark = tx.get('watermark') ?? 0
  if (scheduled < watermark) return tx.set('late', (tx.get('late') ?? 0) + 1)

  // Sessions are more than GAP apart, so at most two are within GAP of this flight.
  const prefix = `airport/${origin}/` as const
  const session = { origin, start: scheduled, end: scheduled, flights: 1 }
  for (const [, other] of tx.entries({ prefix, gte: prefix + gapBefore(scheduled), limit: 2 })) {
    if (other.start > scheduled + GAP) break
    session.start = Math.min(session.start, other.start)
    session.end = Math.max(session.end, other.end)
    session.flights += other.flights
    for (const key of keysOf(other)) tx.delete(key)
  }
  for (const key of keysOf(session)) tx.set(key, session)

  tx.set('watermark', Math.max(watermark, scheduled - GRACE))
  emitClosedSessions(tx)
}

/** Emits sessions that only a late flight could reach. Also call `drain(store, emitClosedSessions)` from a timer. */
export function emitClosedSessions(tx: Tx) {
  const closed = tx.entries({ prefix: 'end/', lt: `end/${gapBefore(tx.get('watermark') ?? 0)}`, limit: PORTION })
  for (const [, session] of closed) {
    tx.emit(session, { key: session.origin })
    for (const key of keysOf(session)) tx.delete(key)
  }
  return closed.length > 0
}
