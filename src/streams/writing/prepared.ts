/* The forms of a chunk between its two steps: the application's code has run for it, and it remains to be stored. */
import type { RotationValue } from '../../common/backend/admission.js'
import type { BatchChunk } from '../../common/types/write-streams.js'
import type { Encoded } from '../producer/producer.js'
import type { Prepared } from '../unique/unique-by.js'

/** A chunk of the general route. */
export interface PreparedBatch<In> {
  readonly chunk: unknown
  readonly batch: BatchChunk<In>
  /** Absent if no option needs to judge the entries before they are stored. */
  readonly encoded?: Encoded
  readonly rotationValue?: RotationValue | undefined
  readonly endsSegment?: boolean | undefined
}

/** A chunk of a stream with `uniqueBy`. */
export interface PreparedRecord {
  readonly chunk: unknown
  readonly line: number | undefined
  readonly record: Prepared
  readonly endsSegment: boolean | undefined
}

/** A line of a run for which that code has thrown. It fails the stream when it has its turn. */
export interface FailedLine {
  readonly error: unknown
}
