import type { LogSupport } from '../../common/backend/log.js'
import { SUPPORTS_ALL } from '../../common/capabilities.js'

/**
 * The `Wal` methods that fail with WAL_UNSUPPORTED on JetStream: always, for an entry that is not cached, and with
 * `durability: 'quorum'`.
 */
export const JETSTREAM_UNSUPPORTED = Object.freeze({
  always: Object.freeze(['rotate', 'segments', 'truncateAfter', 'reset'] as const),
  uncached: Object.freeze(['getSync'] as const),
  quorum: Object.freeze(['sync', 'waitForDurable'] as const),
})

export function supportedMethods(durability: 'quorum' | 'disk' = 'quorum'): LogSupport {
  const denied = [...JETSTREAM_UNSUPPORTED.always, ...(durability === 'quorum' ? JETSTREAM_UNSUPPORTED.quorum : [])]
  return Object.freeze({ ...SUPPORTS_ALL, ...Object.fromEntries(denied.map(call => [call, false])) })
}
