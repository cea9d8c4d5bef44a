import type { LogSupport } from '../../common/backend/log.js'
import { SUPPORTS_ALL } from '../../common/capabilities.js'

/** The other `Wal` methods fail with WAL_UNSUPPORTED, and so does getSync() for an entry that is not cached. */
export function supportedMethods(durability: 'quorum' | 'disk' = 'quorum'): LogSupport {
  const never = { rotate: false, segments: false, truncateAfter: false, reset: false }
  return Object.freeze({
    ...SUPPORTS_ALL,
    ...never,
    sync: durability === 'disk',
    waitForDurable: durability === 'disk',
  })
}
