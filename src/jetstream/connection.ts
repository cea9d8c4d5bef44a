import type { NatsConnection } from '@nats-io/nats-core'
import { WalError } from '../core/errors.js'
import { invalidOption } from '../core/validate.js'

/** Batches that are stored whole, and reading many messages at a time, came with it. */
const OLDEST = [2, 12] as const
/** What the client and the server add to the data of a message: subject and headers. */
const ENVELOPE_BYTES = 1024

/** The connection's argument, as both calls check it. */
export const connectionRule = {
  must: 'be a connection of @nats-io/transport-node (or another transport of NATS)',
  isType: (value: unknown) => {
    const { request, subscribe, closed } = Object(value)
    return typeof request === 'function' && typeof subscribe === 'function' && typeof closed === 'function'
  },
}

/** Throws WAL_UNSUPPORTED_VERSION for a server that cannot do what is needed. */
export function checkServer(connection: NatsConnection): void {
  const version = connection.info?.version ?? '0'
  const [major = 0, minor = 0] = version.split('.').map(Number)
  if (major > OLDEST[0] || (major === OLDEST[0] && minor >= OLDEST[1])) return
  const message = `The server is nats-server ${version}; a log needs ${OLDEST.join('.')} or later. Update the servers.`
  throw new WalError('WAL_UNSUPPORTED_VERSION', message)
}

/** What the data of a message may have. */
export function messageBytesOf(connection: NatsConnection): number {
  return (connection.info?.max_payload ?? 1 << 20) - ENVELOPE_BYTES
}

/** As many as there can be. */
export function defaultReplicas(connection: NatsConnection): number {
  return (connection.info as { cluster?: string } | undefined)?.cluster === undefined ? 1 : 3
}

/** Asks a server whether it syncs before it acknowledges. Throws WAL_INVALID_OPTION where it says that it does not. */
export async function checkSyncAlways(monitorUrl: string): Promise<void> {
  let answer: { jetstream?: { config?: { sync_always?: boolean } } }
  try {
    const response = await fetch(new URL('/varz', monitorUrl), { signal: AbortSignal.timeout(5000) })
    answer = (await response.json()) as typeof answer
  } catch (cause) {
    const message = `The server's monitoring at ${monitorUrl} did not answer, so nobody knows whether it syncs before it acknowledges.`
    throw new WalError('WAL_IO', message, { cause })
  }
  if (answer.jetstream?.config?.sync_always === true) return
  throw invalidOption(
    `Option 'durability' must be 'quorum' with this server: ${monitorUrl} says that it acknowledges before it syncs. Set sync_interval: always in its jetstream block`,
  )
}
