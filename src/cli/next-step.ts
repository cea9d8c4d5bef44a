// Chooses what `info` advises for a problem. No step deletes or skips anything, or restarts a service that would meet
// the same error again. The runbook has a table with the same kinds.

import type { Problem } from '../core/types/reports.js'

const RUNBOOK = 'walrus-wal/docs/operations/runbook.md'

type Step = readonly [advice: string, section: string]

const FREE_SPACE = 'Free disk space, but delete no file of the log. A running writer resumes by itself.'
const FIX_READER = 'Fix the cause of its error or stall. Only then, if it has stopped, restart the service.'

const STEPS: Record<Problem['kind'], Step> = {
  crashed: [
    "If the service's logs end with an error, fix that first, because a start can meet it again. Then start it. It recovers the log by itself.",
    'the-writer-is-dead-or-hangs',
  ],
  silent: [
    'Check the disk and the process. If it stays silent, end it, with kill -9 if necessary, because it holds the lock. Then start the service.',
    'the-writer-is-dead-or-hangs',
  ],
  failed: ['Fix the storage. Only then restart the service.', 'the-log-has-failed'],
  paused: [FREE_SPACE, 'the-disk-is-full'],
  'disk-full': [
    `${FREE_SPACE} If processed entries fill the disk, retention.maxBytes is missing or too high.`,
    'the-disk-is-full',
  ],
  'max-bytes': [
    'Follow the advice of the message, unless it names a reader that is retired. If the disk has room, you can also restart with a higher maxBytes.',
    'the-log-has-reached-maxbytes',
  ],
  corrupt: ['Run "walrus-wal verify", which changes nothing.', 'a-segment-is-corrupt'],
  consumer: [FIX_READER, 'a-consumer-has-stopped'],
  view: [`${FIX_READER} A seek does not move a view.`, 'a-view-is-stuck'],
  'lost-view': ['Stop the service, copy what is left, and delete nothing.', 'recover-a-view'],
  shipper: [
    'Fix the access to the archive. A running shipper retries by itself. If it has stopped, restart the service.',
    'the-archive-is-lagging',
  ],
  other: ["Read the result of health() in the service, or the service's logs.", 'symptoms'],
}

const CRASHED_WITH_OTHERS: Step = [
  'Fix the other problems first, because they may have ended the process. Then start the service.',
  'the-writer-is-dead-or-hangs',
]
const HELD_DISK: Step = [
  `${FREE_SPACE} To release what that reader holds, follow the advice of the message. Retire it only if nobody needs its entries.`,
  'the-disk-is-full',
]
const LOST_CONSUMER: Step = [
  'Its checkpoint does not fit the log, so it would stop again, unless it has onLost. Do not seek yet, because a backup or an archive may have what it needs.',
  'recover-a-consumer',
]
const LOST_VIEW: Step = [
  'It does not fit the log, so it would stop again. Keep the view, and delete nothing.',
  'recover-a-view',
]
const MISMATCHED_VIEW: Step = [
  'Follow its error, or it would stop again. Keep the view, and delete nothing.',
  'a-view-is-stuck',
]
const REFUSED_SHIPPER: Step = [
  'The archive refuses this log, so the shipper would stop again. Find out which log owns the archive, and keep both.',
  'the-archive-is-lagging',
]

/** By kind, the errors that every start meets again until someone changes stored data. */
const STEPS_BY_CODE: Partial<Record<Problem['kind'], Record<string, Step>>> = {
  consumer: { WAL_CORRUPT: STEPS.corrupt, WAL_TRUNCATED: LOST_CONSUMER, WAL_MISMATCH: LOST_CONSUMER },
  view: {
    WAL_CORRUPT: STEPS.corrupt,
    WAL_TRUNCATED: LOST_VIEW,
    WAL_ERASED: LOST_VIEW,
    WAL_INDEX_OUT_OF_RANGE: LOST_VIEW,
    WAL_MISMATCH: MISMATCHED_VIEW,
  },
  shipper: { WAL_CORRUPT: STEPS.corrupt, WAL_FENCED: REFUSED_SHIPPER, WAL_MISMATCH: REFUSED_SHIPPER },
}

/** `all` lists every problem of the log, including `problem`. */
export function nextStep(problem: Problem, all: readonly Problem[]): string {
  const [advice, section] = stepFor(problem, all)
  return `${advice} See ${RUNBOOK}#${section}`
}

function stepFor({ kind, name, code = '' }: Problem, all: readonly Problem[]): Step {
  if (kind === 'crashed' && all.length > 1) return CRASHED_WITH_OTHERS
  if ((kind === 'disk-full' || kind === 'paused') && name !== undefined) return HELD_DISK
  return STEPS_BY_CODE[kind]?.[code] ?? STEPS[kind] ?? STEPS.other // A later version may have more kinds.
}
