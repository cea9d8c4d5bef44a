import type { LogSupport } from '../core/backend.js'
import { SUPPORTS_ALL } from '../core/capabilities.js'

/** When what is acknowledged counts as kept: once a majority of the servers has it, or once it is on their disks. */
export type Durability = 'quorum' | 'disk'

/**
 * The calls of a `Wal` that a log on a cluster answers with WAL_UNSUPPORTED: always; for an entry that is not in memory; and with
 * `durability: 'quorum'`, where nobody says what is on stable storage.
 */
export const JETSTREAM_UNSUPPORTED = Object.freeze({
  always: Object.freeze(['appendSync', 'rotate', 'segments'] as const),
  uncached: Object.freeze(['getSync'] as const),
  quorum: Object.freeze(['sync', 'waitForDurable'] as const),
})

export function supportOf(durability: Durability): LogSupport {
  const denied = [...JETSTREAM_UNSUPPORTED.always, ...(durability === 'quorum' ? JETSTREAM_UNSUPPORTED.quorum : [])]
  return Object.freeze({ ...SUPPORTS_ALL, ...Object.fromEntries(denied.map(call => [call, false])) })
}
