import { sizes } from '../../common/tuning.js'
import { isTask, isWait, type Task } from '../../engine/writing/work-queue.js'
import { BLOCK_BYTES } from '../../file-system/block.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { FileCommit } from './file-commit.js'

/** The first of them is acknowledged only with the last. */
const MAX_SEGMENTS_PER_WRITE = 16

export interface SegmentSelection {
  store: SegmentStore
  openCommit: FileCommit | undefined
  hasRoom: (bytes: number) => boolean
}

/**
 * Groups the closed commits at the head of the queue by segment, as far as they fit into one write and into the log.
 * The first commit must start a segment.
 */
export function selectSegments(
  queue: readonly (FileCommit | Task)[],
  { store, openCommit, hasRoom }: SegmentSelection,
): FileCommit[][] {
  // Beside its header, a segment has up to one block of padding, an index file, and a key table.
  const overhead = store.active.contentStart + (store.hasKeys ? 3 : 2) * BLOCK_BYTES
  const groups: FileCommit[][] = []
  let bytes = 0
  for (const item of queue) {
    if (isWait(item)) continue
    if (isTask(item) || item === openCommit || item.count === 0) break
    if (item.rotateBefore && groups.length === MAX_SEGMENTS_PER_WRITE) break

    bytes += item.bytes + item.keyTableBytes + (item.rotateBefore && groups.length > 0 ? overhead : 0)
    if (bytes > sizes.writeMaxBytes || !hasRoom(bytes)) break
    if (item.rotateBefore) groups.push([])
    groups.at(-1)!.push(item)
  }
  return groups
}
