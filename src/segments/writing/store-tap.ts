import type { Manifest, Mark } from '../../codec/metadata/manifest.js'
import type { SegmentHeader } from '../../codec/record/format.js'
import type { ByteRun } from './segment-writer.js'

/**
 * Is told of everything that happens to a log's files, in the order in which it happens, within the call that does it. It must not
 * throw, and it must not keep the memory that it is shown.
 */
export interface StoreTap {
  /** These bytes are about to be written to the segment, at its end; the last whole entry among them is `lastIndex`. They may fail to be. */
  writing(segmentId: number, offset: number, bytes: { runs: readonly ByteRun[]; lastIndex: number }): void
  /** Everything up to the mark is on stable storage. */
  durable(mark: Mark): void
  /** A segment was published: it is the newest one from now on, and nothing is in it. */
  published(header: SegmentHeader): void
  /** The manifest was written. */
  noted(manifest: Manifest): void
}
