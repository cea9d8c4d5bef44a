import type { StreamConfig } from '@nats-io/jetstream'
import { invalidOption } from '../../common/validate.js'

export interface Subjects {
  /** Stored: frames of entries. */
  entries: string
  /** Stored: control records. */
  control: string
  /** Not stored: the writer announces each commit. */
  tip: string
  /** Not stored: liveness checks and takeover requests for the writer. */
  writer: string
  /** Not stored: requests for the writer's health(). */
  health: string
}

/**
 * Subjects cross leaf node connections, although streams do not. `scope`, the domain, cluster or server on which the
 * stream was created, keeps logs with the same name from storing each other's messages.
 */
export function createSubjects(logName: string, scope: string | undefined): Subjects {
  const suffix = scope ? `@${scope.replace(/[\s.*>@]/g, '_')}` : ''
  const subject = (kind: string) => `wal.${logName}.${kind}${suffix}`
  return {
    entries: subject('log'),
    control: subject('ctl'),
    tip: subject('tip'),
    writer: subject('writer'),
    health: subject('health'),
  }
}

export function existingSubjects(logName: string, config: StreamConfig): Subjects {
  return createSubjects(logName, config.subjects?.[0]?.split('@')[1])
}

export function streamName(logName: string): string {
  return `WAL_${logName}`
}

export function newStreamConfig(logName: string, subjects: Subjects, replicas: number, maxBytes = -1) {
  return {
    name: streamName(logName),
    description: 'Managed by walrus-wal. Do not publish, delete or purge messages.',
    subjects: [subjects.entries, subjects.control],
    retention: 'limits',
    storage: 'file',
    discard: 'new',
    num_replicas: replicas,
    max_bytes: maxBytes,
    allow_direct: true,
    allow_atomic: true,
    deny_delete: true,
  } satisfies Partial<StreamConfig>
}

const UNSET = [undefined, null, false, 0, -1, '']
const REMOVES_DATA = 'the server would delete data that is still needed'

type Requirement = [setting: keyof StreamConfig, allowed: readonly unknown[], consequence: string]

const COMMON_REQUIREMENTS: Requirement[] = [
  ['mirror', UNSET, 'the stream cannot be written'],
  ['max_age', UNSET, REMOVES_DATA],
  ['max_msgs', UNSET, REMOVES_DATA],
  ['discard', ['new'], REMOVES_DATA],
  ['retention', ['limits'], REMOVES_DATA],
  ['storage', ['file'], 'a server restart would lose data'],
  ['persist_mode', [...UNSET, 'default'], 'the server would acknowledge data before writing it'],
  ['sources', UNSET, 'other streams would add messages'],
  ['subject_transform', UNSET, 'messages would be stored under other subjects'],
  ['no_ack', UNSET, 'writes would not be acknowledged'],
]

const LOG_REQUIREMENTS: Requirement[] = [
  ...COMMON_REQUIREMENTS,
  ['max_msgs_per_subject', UNSET, REMOVES_DATA],
  ['subject_delete_marker_ttl', UNSET, REMOVES_DATA],
  ['allow_msg_ttl', UNSET, REMOVES_DATA],
  ['allow_rollup_hdrs', UNSET, REMOVES_DATA],
  ['republish', UNSET, 'every message would be published twice'],
  ['sealed', UNSET, 'the stream cannot be written'],
  ['deny_purge', UNSET, 'truncateBefore() and retention could not free space'],
  ['first_seq', [...UNSET, 1], 'a new stream would look like a purged one'],
  ['allow_direct', [true], 'readers could not use the replicas'],
  ['allow_atomic', [true], 'takeovers and large batches would fail'],
]

/** @throws WAL_INVALID_OPTION naming a setting under which the server could lose, duplicate or reorder entries. */
export function validateLogStream(config: StreamConfig, { entries, control }: Subjects): void {
  validate(config, LOG_REQUIREMENTS)
  if (config.subjects?.toSorted().join() === [control, entries].join()) return
  throw invalidSetting(config, 'subjects', `${control} and ${entries}`, 'the stream would store unrelated messages')
}

/** @throws WAL_INVALID_OPTION naming a setting under which the server could lose checkpoints. */
export function validateBucket(config: StreamConfig): void {
  validate(config, COMMON_REQUIREMENTS)
}

function validate(config: StreamConfig, requirements: readonly Requirement[]): void {
  for (const [setting, allowed, consequence] of requirements) {
    if (allowed.includes(config[setting])) continue
    throw invalidSetting(config, setting, JSON.stringify(allowed[0]) ?? 'unset', consequence)
  }
}

function invalidSetting(config: StreamConfig, setting: keyof StreamConfig, expected: string, consequence: string) {
  const label = setting === 'max_age' ? 'max_age (TTL)' : setting
  const value = setting === 'max_age' ? `${config.max_age / 1e9} seconds` : JSON.stringify(config[setting])
  return invalidOption(
    `Setting ${label} of stream ${config.name} must be ${expected}, got ${value}; otherwise ${consequence}. Change it with "nats stream edit", or use another log name`,
  )
}
