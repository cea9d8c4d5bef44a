// Chooses what `info` advises for a problem. No step deletes or skips anything, or restarts a service that would meet
// the same error again. The runbook has a table with the same kinds.

import type { Problem } from '../../common/types/reports.js'
import type { ConsumerReport } from '../../extensions/admin/consumer-report.js'

const RUNBOOK = 'walrus-wal/docs/operations/runbook.md'

type Step = readonly [advice: string, section: string]

const FREE_SPACE = 'Free disk space, but delete no file of the log. A running writer resumes by itself.'
const FIX_READER = 'Fix the cause of its error or stall. Only then, if it has stopped, restart the service.'

const STEPS: Record<Problem['kind'], Step> = {
  crashed: [
    "Fix any other problem, and any error at the end of the service's logs. Then start it.",
    'the-writer-is-dead-or-hangs',
  ],
  silent: ['Check the disk and the process. If it stays silent, end it, and start it.', 'the-writer-is-dead-or-hangs'],
  failed: ['Fix the storage. Only then restart the service.', 'the-log-has-failed'],
  paused: [FREE_SPACE, 'the-disk-is-full'],
  'disk-full': [FREE_SPACE, 'the-disk-is-full'],
  'max-bytes': [
    'Release what holds the oldest entries, or restart with a larger maxBytes. That limit also counts index files and room for recovery, which the size above omits.',
    'the-log-has-reached-maxbytes',
  ],
  corrupt: ['Run "walrus-wal verify", which changes nothing.', 'a-segment-is-corrupt'],
  consumer: [FIX_READER, 'a-consumer-has-stopped'],
  view: [FIX_READER, 'a-view-is-stuck'],
  'lost-view': ['Stop the service, copy what is left, and delete nothing.', 'recover-a-view'],
  shipper: [FIX_READER, 'the-archive-is-lagging'],
  hold: ['Let that view or store save, before the log is full.', 'the-log-has-reached-maxbytes'],
  other: ["Read the result of health() in the service, or the service's logs.", 'symptoms'],
}

const SKIPPED: Step = ['A seek has skipped the entry that failed. Start the service.', 'a-consumer-has-stopped']

const STOPS_AGAIN = 'It would stop again at the next start. Delete and skip nothing yet.'
const LOST_CONSUMER: Step = [STOPS_AGAIN, 'recover-a-consumer']
const LOST_VIEW: Step = [STOPS_AGAIN, 'recover-a-view']
const REFUSED_SHIPPER: Step = [STOPS_AGAIN, 'the-archive-is-lagging']

/** By kind, the errors that every start meets again until someone changes stored data. */
const STEPS_BY_CODE: Partial<Record<Problem['kind'], Record<string, Step>>> = {
  consumer: { WAL_CORRUPT: STEPS.corrupt, WAL_TRUNCATED: LOST_CONSUMER, WAL_MISMATCH: LOST_CONSUMER },
  view: {
    WAL_CORRUPT: STEPS.corrupt,
    WAL_TRUNCATED: LOST_VIEW,
    WAL_ERASED: LOST_VIEW,
    WAL_INDEX_OUT_OF_RANGE: LOST_VIEW,
    WAL_MISMATCH: [STOPS_AGAIN, 'a-view-is-stuck'],
  },
  shipper: { WAL_CORRUPT: STEPS.corrupt, WAL_FENCED: REFUSED_SHIPPER, WAL_MISMATCH: REFUSED_SHIPPER },
}

export function nextStep({ kind, name, code = '' }: Problem, consumers: readonly ConsumerReport[]): string {
  const isSkipped = kind === 'consumer' && consumers.some(one => one.name === name && one.step === 'passed')
  // A later version may have more kinds.
  const [advice, section] = isSkipped ? SKIPPED : (STEPS_BY_CODE[kind]?.[code] ?? STEPS[kind] ?? STEPS.other)
  return `${advice} See ${RUNBOOK}#${section}`
}
