import type { FileSystem } from '../../common/backend/file-system.js'
import type { SegmentInfo } from '../../common/types/reports.js'
import { systemClock } from '../../util/clock.js'
import { orUndefined } from '../../util/promises.js'

/** The page polls every second, and a log can have thousands of segments. */
const MAX_AGE_MS = 10_000

/** Caches the file sizes of the segments that compression has made smaller. */
export class CompressedSizes {
  #sizes: ReadonlyMap<number, number> = new Map()
  #readAt = -Infinity

  /** Maps segment IDs to bytes on disk. */
  async of(fs: FileSystem | undefined, segments: readonly SegmentInfo[]): Promise<ReadonlyMap<number, number>> {
    const now = systemClock.now()
    if (Math.abs(now - this.#readAt) < MAX_AGE_MS) return this.#sizes
    const sizes = new Map<number, number>()
    for (const { id, path, bytes, sealed } of segments) {
      const file = sealed ? await orUndefined(fs?.stat(path)) : undefined
      if (file !== undefined && file.size < bytes) sizes.set(id, file.size)
    }
    this.#sizes = sizes
    this.#readAt = now
    return sizes
  }
}
