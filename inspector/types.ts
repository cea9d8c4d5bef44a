import type { ConsumerInfo, RecoveryReport, WalStats } from '../src/core/types.js'
import type { EntryView as ShownEntry, EntryPage as Window } from '../src/inspector-server/entries.js'
import type { Forecast } from '../src/inspector-server/forecast.js'
import type { Sample } from '../src/inspector-server/sampler.js'
import type { SegmentView as ShownSegment } from '../src/inspector-server/state.js'
import type { VerificationState } from '../src/inspector-server/verification.js'

export type { ConsumerInfo, Forecast, Sample, ShownEntry, ShownSegment, VerificationState, Window }

/** What `api/state` answers; what a closed log cannot tell is missing. */
export interface State {
  now: number
  directory: string
  isWriter: boolean
  ok: boolean
  status: string
  reasons: string[]
  samples: Sample[]
  allowChanges: boolean
  retention: { maxSegments?: number; maxBytes?: number; maxAgeMs?: number }
  verification: VerificationState
  firstIndex?: number
  lastIndex?: number
  committedIndex?: number
  durableIndex?: number
  recovery?: RecoveryReport
  freeBytes?: number
  stats?: WalStats
  forecast?: Forecast
  consumers?: (Omit<ConsumerInfo, 'error'> & { error?: string })[]
  segments?: ShownSegment[]
}

export interface ViewProps {
  state: State
  /** The last quarter of an hour, oldest first. */
  samples: Sample[]
}
