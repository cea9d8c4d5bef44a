import { extendTimers } from './extend-timers.js'

/** How long close() waits for a view to apply entries, and for a remote save. See src/event-sourcing/scan-log/last-save.ts. */
const LIMITS_MS = [1000, 3000]

/** Gives a view a minute for each step of its last save, so that a machine that stalls still saves. Restore the result. */
export function extendLastSaveLimits() {
  return extendTimers((delayMs, keepAlive) => keepAlive && LIMITS_MS.includes(delayMs))
}

/** Extends the limits only during close(), because other timers can have the same delays. */
export async function closeWithExtendedLimits(wal: { close(): Promise<void> }): Promise<void> {
  const stub = extendLastSaveLimits()
  try {
    await wal.close()
  } finally {
    stub.mockRestore()
  }
}
