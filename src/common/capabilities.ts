import type { LogReader, LogSupport } from './backend/log.js'
import { WalError } from './errors.js'

export const SUPPORTS_ALL: LogSupport = Object.freeze({
  rotate: true,
  truncateAfter: true,
  reset: true,
  segments: true,
  sync: true,
  waitForDurable: true,
})

/** Only JetStream with `durability: 'quorum'` cannot tell when an entry is synced. */
const DURABILITY_ADVICE =
  "If every NATS server has sync_interval: always, open the log with durability: 'disk'. Otherwise, await each append, which confirms replication but not fsync."

/** Throws WAL_UNSUPPORTED if the backend does not implement the call. */
export function assertSupports(log: { name: string; supports: LogSupport }, call: keyof LogSupport): void {
  if (log.supports[call]) return
  throw unsupported(log, call, call === 'sync' || call === 'waitForDurable' ? DURABILITY_ADVICE : undefined)
}

/** The limit for checkpoints and stream completion. A backend without fsync relies on the replication of its commits. */
export function settledIndex(log: Pick<LogReader<unknown>, 'supports' | 'durableIndex' | 'committedIndex'>): number {
  return log.supports.waitForDurable ? log.durableIndex : log.committedIndex
}

export function unsupported({ name }: { name: string }, call: string, reason = 'The log is unchanged.'): WalError {
  return new WalError('WAL_UNSUPPORTED', `The backend of ${name} does not support ${call}(). ${reason}`)
}
