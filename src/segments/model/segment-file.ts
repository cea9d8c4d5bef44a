import type { SegmentHeader } from '../../codec/record/format.js'

/** A segment file whose header was read. */
export interface SegmentFile {
  path: string
  /** What its name says. */
  id: number
  firstIndex: number
  header: SegmentHeader
  contentStart: number
  fileBytes: number
}
