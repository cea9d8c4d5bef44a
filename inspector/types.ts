import type { RecoveryReport, WalStats, WriterInfo } from '../src/common/types/reports.js'
import type { consumerReport } from '../src/extensions/admin/consumer-report.js'
import type { EntryQuery } from '../src/extensions/inspector/entries.js'
import type { Forecast } from '../src/extensions/inspector/forecast.js'
import type { FullLog } from '../src/extensions/inspector/fullness.js'
import type { Sample } from '../src/extensions/inspector/sampler.js'
import type { SaveState } from '../src/extensions/inspector/saved-states.js'
import type { SegmentReport } from '../src/extensions/inspector/state.js'
import type { VerificationState } from '../src/extensions/inspector/verification.js'

export type { EntryPage, EntryReport, EntryRow } from '../src/extensions/inspector/entries.js'
export type { KeyPage } from '../src/extensions/inspector/keys.js'
export type { Standing } from '../src/extensions/inspector/versions.js'
export type { EntryQuery, Sample, SegmentReport, VerificationState }
/** `view` is the name of a view of scanLog(), whose checkpoint has a prefix. */
export type Consumer = ReturnType<typeof consumerReport> & {
  isView?: true
  view?: string
  isShipper?: true
  isConcurrent?: true
  saveState?: SaveState
}

/** The response of `api/state`. Unknown facts are omitted. */
export interface State {
  now: number
  directory: string
  isWriter: boolean
  ok: boolean
  status: string
  reasons: string[]
  samples: Sample[]
  generation: string
  /** Absent if changes are allowed. */
  readOnlyReason?: string
  /** Set if no follower can read the log. Only `reasons`, `verification` and `segments` then describe it. */
  isUnreadable?: true
  mayHaveErased?: boolean
  canTrim?: boolean
  deletesConsumed?: boolean
  full?: FullLog
  /** When a service that has ended last found the log full. */
  lastFullAt?: number
  /** Absent if it is unknown. */
  retention?: { maxSegments?: number; maxBytes?: number; maxAgeMs?: number }
  verification: VerificationState
  firstIndex?: number
  lastIndex?: number
  committedIndex?: number
  durableIndex?: number
  recovery?: RecoveryReport
  freeBytes?: number
  stats?: Partial<WalStats>
  writer?: WriterInfo
  lastEntryTime?: number
  forecast?: Forecast
  consumers?: Consumer[]
  segments?: SegmentReport[]
}

export interface ExportRequest {
  query: EntryQuery
  firstIndex: number
  lastIndex: number
  /** How many matches the list has, if it does not cover the whole log. */
  listed: number | undefined
}

export interface ExportOutcome {
  text: string
  isComplete: boolean
}

export interface Exporter {
  /** Undefined unless an export is running. */
  percent: number | undefined
  outcome: ExportOutcome | undefined
  start(request: ExportRequest): void
  cancel(): void
  dismiss(): void
  /** Dismisses the outcome if the user has gone on to another search. */
  showQuery(query: EntryQuery): void
}

export interface ViewProps {
  state: State
  params: URLSearchParams
  /** The last 15 minutes, oldest first. */
  samples: Sample[]
  exporter: Exporter
}
