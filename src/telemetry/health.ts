import { isError } from '../core/errors.js'
import type { HealthReport, WalReader } from '../core/types.js'

/**
 * Whether a log is fit for service, in the form that an endpoint for health checks wants: `ok` is false once it is paused, failed or
 * closed, or a run of a consumer has stopped; the reasons say why, one sentence each. Costs no more than `consumers()`. Never throws.
 */
export function health(wal: WalReader<unknown>): HealthReport {
  const { status } = wal
  const reasons = status === 'open' ? consumerReasons(wal) : [REASONS[status]]
  return { ok: reasons.length === 0, status, reasons }
}

const REASONS = {
  paused: 'The log has no space: what was accepted waits in memory, appends are refused (WAL_NO_SPACE).',
  failed: 'A write or a sync failed: close the log and open it again (WAL_FAILED).',
  closing: 'The log is being closed.',
  closed: 'The log is closed.',
}

function consumerReasons(wal: WalReader<unknown>): string[] {
  const stopped = wal.consumers().filter(({ state }) => state === 'stopped')
  return stopped.map(({ name, error }) => `Consumer ${name} has stopped: ${messageOf(error)}`)
}

function messageOf(error: unknown): string {
  return isError(error) ? error.message : String(error)
}
