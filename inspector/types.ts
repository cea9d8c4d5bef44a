import type { RecoveryReport, WalStats, WriterInfo } from '../src/core/types/reports.js'
import type { consumerView } from '../src/extensions/admin/consumer-view.js'
import type { Forecast } from '../src/extensions/inspector/forecast.js'
import type { Sample } from '../src/extensions/inspector/sampler.js'
import type { SegmentView } from '../src/extensions/inspector/state.js'
import type { VerificationState } from '../src/extensions/inspector/verification.js'

export type { EntryPage, EntryQuery, EntryRow, EntryView } from '../src/extensions/inspector/entries.js'
export type { KeyPage } from '../src/extensions/inspector/keys.js'
export type { Sample, SegmentView, VerificationState }
export type Consumer = ReturnType<typeof consumerView>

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
  allowChanges: boolean
  retention: { maxSegments?: number; maxBytes?: number; maxAgeMs?: number }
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
  segments?: SegmentView[]
}

export interface ViewProps {
  state: State
  params: URLSearchParams
  /** The last 15 minutes, oldest first. */
  samples: Sample[]
}
