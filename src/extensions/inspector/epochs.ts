import { createFormat } from '../../codec/create-format.js'
import type { SegmentInfo } from '../../common/types/reports.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { readManifest, readSegmentFile } from '../../segments/catalog/load.js'
import { bestEffort } from '../../util/promises.js'

/** Caches the starting epoch of each segment. Segment headers are immutable. */
export class Epochs {
  readonly #directory: string
  readonly #known = new Map<number, number>()

  constructor(directory: string) {
    this.#directory = directory
  }

  /** Maps segment IDs to epochs. Omits segments whose header cannot be read from the real file system. */
  async of(segments: readonly SegmentInfo[]): Promise<ReadonlyMap<number, number>> {
    const unknown = segments.filter(({ id }) => !this.#known.has(id))
    if (unknown.length > 0) await bestEffort(this.#read(unknown))
    return this.#known
  }

  async #read(segments: readonly SegmentInfo[]): Promise<void> {
    const manifest = await readManifest(nodeFileSystem, this.#directory)
    const format = createFormat(manifest.format, manifest.logId)
    for (const { id, path } of segments) {
      const { header } = readSegmentFile(nodeFileSystem, path, format)
      this.#known.set(id, header.epoch.counter)
    }
  }
}
