import type { WriterReport } from '../../codec/metadata/health-block.js'
import type { Problem, WriterInfo } from '../../common/types/reports.js'

/** The result of asking a writer that stores no report. Unless the log is closed, it has a report or a problem. */
export interface WriterAnswer {
  writer: WriterInfo
  report?: WriterReport
  /** Why there is no report. */
  problem?: Problem
}
