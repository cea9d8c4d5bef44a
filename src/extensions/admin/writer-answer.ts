import type { WriterReport } from '../../codec/metadata/health-block.js'
import type { Problem, WriterInfo } from '../../common/types/reports.js'

/** What is known about a writer. On JetStream, it has a report or a problem unless the log is closed. */
export interface WriterAnswer {
  writer: WriterInfo
  report?: WriterReport | undefined
  /** Why there is no report. */
  problem?: Problem
}
