import { invalidOption } from '../core/validate.js'
import type { StreamConfig } from './api.js'
import type { LogNames } from './subjects.js'

/** The stream of a new log. */
export function streamConfig(
  names: LogNames,
  { replicas, maxBytes }: { replicas: number; maxBytes: number | undefined },
): StreamConfig {
  return {
    name: names.stream,
    description: 'A log of walrus-wal (npm). Do not publish to it, nor delete or purge its messages.',
    subjects: [names.entries, names.controls],
    retention: 'limits',
    storage: 'file',
    discard: 'new',
    num_replicas: replicas,
    max_msgs: -1,
    max_bytes: maxBytes ?? -1,
    max_age: 0,
    max_msgs_per_subject: -1,
    allow_direct: true,
    allow_atomic: true,
    deny_delete: true,
  }
}

/** What a setting must be, and what would come of another. */
interface Demand {
  setting: string
  holds: (config: StreamConfig) => boolean
  must: string
  otherwise: string
}

const isUnset = (value: unknown) =>
  value === undefined || value === 0 || value === -1 || value === false || value === null || value === ''
const unlimited = (setting: string): Demand => ({
  setting,
  holds: config => isUnset(config[setting]),
  must: 'be unset',
  otherwise: 'the engine would remove entries behind the log',
})
const absent = (setting: string, otherwise: string): Demand => ({
  setting,
  holds: config => isUnset(config[setting]),
  must: 'be unset',
  otherwise,
})

const demands: Demand[] = [
  unlimited('max_age'),
  unlimited('max_msgs'),
  unlimited('max_msgs_per_subject'),
  unlimited('subject_delete_marker_ttl'),
  unlimited('allow_msg_ttl'),
  unlimited('allow_rollup_hdrs'),
  {
    setting: 'discard',
    holds: ({ discard }) => discard === 'new',
    must: "be 'new'",
    otherwise: 'a full stream would drop its oldest entries instead of refusing new ones',
  },
  {
    setting: 'retention',
    holds: ({ retention }) => retention === 'limits',
    must: "be 'limits'",
    otherwise: 'entries would be gone once somebody has read them',
  },
  {
    setting: 'storage',
    holds: ({ storage }) => storage === 'file',
    must: "be 'file'",
    otherwise: 'the log would be gone with the servers that hold it in memory',
  },
  absent('mirror', 'a mirror takes no entries'),
  absent('sources', 'messages of other streams would come between the entries'),
  absent('subject_transform', 'entries would be stored under other subjects'),
  absent('republish', 'each message would be sent twice'),
  absent('no_ack', 'nobody would hear whether an entry is stored'),
  absent('sealed', 'the stream takes nothing any more'),
  absent('deny_purge', 'truncateBefore() and retention could remove nothing'),
  absent('first_seq', 'the stream is not the beginning of a log'),
  absent('persist_mode', "an acknowledgement would come before the entry is written ('async')"),
  {
    setting: 'allow_direct',
    holds: ({ allow_direct }) => allow_direct === true,
    must: 'be true',
    otherwise: 'readers could not ask the replicas',
  },
  {
    setting: 'allow_atomic',
    holds: ({ allow_atomic }) => allow_atomic === true,
    must: 'be true',
    otherwise: 'batches above max_payload could be stored in part',
  },
]

/** Throws WAL_INVALID_OPTION, naming the setting, where the engine would lose, double or reorder entries of such a stream. */
export function checkSettings(names: LogNames, config: StreamConfig): void {
  for (const { setting, holds, must, otherwise } of demands) {
    if (setting === 'first_seq' && Number(config[setting] ?? 0) <= 1) continue
    if (setting === 'persist_mode' && config[setting] === 'default') continue
    if (Array.isArray(config[setting]) && (config[setting] as unknown[]).length === 0) continue
    if (!holds(config))
      throw refused(names, `${setting} must ${must}, got ${JSON.stringify(config[setting])}`, otherwise)
  }
  const subjects = [...(config.subjects ?? [])].sort()
  const wanted = [names.controls, names.entries].sort()
  if (subjects.join() === wanted.join()) return
  throw refused(
    names,
    `subjects must be ${wanted.join(' and ')}, got ${subjects.join(', ') || 'none'}`,
    'other messages would come between the entries',
  )
}

function refused({ name, stream }: LogNames, what: string, otherwise: string): Error {
  return invalidOption(
    `The stream ${stream} of ${name} is not one that keeps a log: ${what}; otherwise ${otherwise}. Mend it with 'nats stream edit', or take another name`,
  )
}
