/*
 * The core NATS messages of serveJetStreamWal(). None of them is stored, and NATS delivers each at most once.
 *
 * - At every tick, the owner publishes an OwnerNotice with its address. Each ownership has a new address.
 * - A host sends a call to that address. It sends the call again only after REFUSED or the server's "no responders".
 * - At every tick, the owner answers each unfinished call with RUNNING. A caller can therefore tell a slow function from
 *   a lost message or a lost owner, without waiting for the whole timeout.
 * - The network can deliver a call after its caller has given up. So the reply subject ends with the time by which the
 *   call must arrive. That time is on the owner's clock, which the notices carry, so the hosts' clocks need not agree.
 * - A caller gives up sooner once it hears of a takeover, because a late call to the fenced owner can append nothing.
 * - The result goes to a subject of its own. Others may answer on the reply subject too: a JetStream stream that records
 *   the calls sends its acknowledgment there.
 */
import type { NatsConnection } from '@nats-io/nats-core'
import type { HealthReport } from '../../common/types/log.js'
import type { SizeLimit } from '../calls/messages.js'

export const TICK_MS = 250

/** The owner has not run the call and never will. */
export const REFUSED = 'refused'
export const RUNNING = 'running'

export interface OwnerNotice {
  /** The subject that receives calls. */
  address: string
  /** False in the last notice of a clean handover. */
  isServing: boolean
  health: HealthReport
  /** The owner's monotonic clock, in milliseconds. */
  time: number
  /** Orders the owners: it increases with each. */
  claimedAt: number
  /** Whether the previous owner had not closed the log. */
  isTakeover: boolean
}

/** Follows the reply subject in the subject of the result. */
export const RESULT_SUFFIX = '.result'

/** A header would count toward max_payload, so the time is part of the subject. */
export function replySubject(inbox: string, callNumber: number, arriveBy: number): string {
  return `${inbox}.${callNumber}.${Math.floor(arriveBy)}`
}

/** The `arriveBy` of replySubject(). */
export function arrivalDeadline(subject: string): number {
  return Number(subject.slice(subject.lastIndexOf('.') + 1))
}

/** All subjects share one prefix, which the permission `wal.<name>.*` of writers and followers does not cover. */
export function callSubjects(logName: string) {
  const prefix = `wal.${logName}.calls`
  return {
    /** Takes the scope from a subject of the JetStream stream, to keep logs with the same name apart. */
    notices: (streamSubject: string) => `${prefix}.owner${/@.*/.exec(streamSubject)?.[0] ?? ''}`,
    addressPrefix: `${prefix}.to.`,
    replyPrefix: `${prefix}.reply.`,
  }
}

/** The default of nats-server. It applies while the client is reconnecting and does not know the server's value. */
const DEFAULT_MAX_PAYLOAD = 1 << 20

export function payloadLimit(connection: NatsConnection): SizeLimit {
  return { bytes: connection.info?.max_payload ?? DEFAULT_MAX_PAYLOAD, name: 'max_payload of the NATS server' }
}
