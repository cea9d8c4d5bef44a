// Says who holds the space of a log, for the CLI and the inspector. The page imports this, so it must not need Node.js.

import type { SegmentInfo } from '../../common/types/reports.js'
import type { HoldReport } from '../../engine/hold-advice.js'
import type { FailureStep, InspectedConsumer } from './consumer-report.js'

/** A full disk can have some bytes free: a failed write is taken back, and close() can give up the reserve of 256 KiB. */
export const FULL_BELOW_BYTES = 512 << 10

/** Retention and `trim` delete whole segments, oldest first, so the readers of that one hold all the space. */
export function keepsLogFull(hold: HoldReport, oldest: SegmentInfo | undefined, cause: 'disk' | 'limit'): boolean {
  if (oldest === undefined || hold.from > oldest.lastIndex) return false
  if (cause === 'limit') return hold.pausesLog
  // An event store is no reader that could catch up.
  if (hold.kind === 'event-store') return false
  // Between two saves, the hold of a view lags on purpose. Another program has filled the disk of a very small log.
  return oldest.sealed || (hold.kind !== 'view' && oldest.bytes >= FULL_BELOW_BYTES)
}

type Reader = Pick<InspectedConsumer, 'name' | 'isProjection' | 'holdKind' | 'state' | 'lagEntries' | 'stalledMs'> & {
  step?: FailureStep
}

/** A hold knows only its kind. The reader's report tells whether it is a view, and whether it needs help. */
export function withReader(hold: HoldReport, readers: readonly Reader[]): HoldReport {
  const reader = readers.find(({ name }) => name === hold.name)
  if (reader === undefined || (reader.holdKind !== undefined && reader.state !== 'stopped')) return hold
  // The files cannot tell the checkpoint of a running shipper from one that was left behind.
  if (hold.kind === 'shipper' && reader.state !== 'idle' && reader.state !== 'stopped')
    return { ...hold, label: `shipper '${hold.name}'`, step: 'It releases entries when it has uploaded them.' }
  return { ...hold, label: reader.isProjection ? `view '${hold.name}'` : hold.label, step: stepOf(reader, hold) }
}

function stepOf({ state, lagEntries, stalledMs, step: failure }: Reader, { kind, step }: HoldReport): string {
  if (state === 'retrying') return 'Fix the cause of its error.'
  if (state === 'stopped' && failure !== 'passed') return 'Fix the cause of its error, and then restart the service.'
  if (lagEntries === 0) return 'It is at the end of the log.'
  if (state !== 'running' || (kind !== 'consumer' && kind !== 'view')) return step
  if (kind === 'consumer' && stalledMs !== undefined) return 'It has stalled. Find out what its handler waits for.'
  if (kind === 'consumer') return 'It is running, and releases entries as it processes them.'
  return `It is running, and releases entries when it saves. If it does not, look for "snapshot postponed" in the logger's output.`
}
