import type { Format } from '../../codec/record/format.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import { isMissing } from '../../file-system/errno.js'
import { readCatalog, readSegmentFiles, readSegmentStart } from '../catalog/load.js'
import type { Catalog } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import { openSegmentSync } from '../reading/open-segment.js'

/** Retention deletes the oldest segments first, so it seldom reaches the others before they are copied. */
const MAX_OPEN = 256

/**
 * Keeps the oldest segments of a log open, so that they stay readable when its writer deletes or replaces them. A process
 * without the lock has no other way to hold back retention.
 */
export class OpenSegments {
  /** By path. */
  readonly files = new Map<string, File>()
  readonly #fs: FileSystem
  readonly #directory: string
  readonly #format: Format
  readonly #described = new Map<string, SegmentFile>()

  constructor(fs: FileSystem, directory: string, format: Format) {
    this.#fs = fs
    this.#directory = directory
    this.#format = format
  }

  get isFull(): boolean {
    return this.files.size >= MAX_OPEN
  }

  /** Opens the segments that are new since the last call, up to the limit. Resolves to the listing without the open ones. */
  async openNew(): Promise<Catalog> {
    const catalog = await readCatalog(this.#fs, this.#directory)
    const others: Catalog['segments'][number][] = []
    const buffer = Buffer.alloc(this.#format.headerBytes)
    for (const listed of catalog.segments) {
      const path = `${this.#directory}/${listed.name}`
      if (this.#described.has(path)) continue
      if (this.isFull) {
        others.push(listed)
        continue
      }

      try {
        const facts = readSegmentStart(this.#fs, path, this.#format, buffer)
        this.open(path)
        this.#described.set(path, { ...facts, id: listed.id, firstIndex: listed.firstIndex })
      } catch (error) {
        // It was deleted since the listing. If the copy needs it, the chain has a gap.
        if (!isMissing(error)) throw error
      }
    }
    return { ...catalog, segments: others }
  }

  /** Opens a segment even beyond the limit. */
  open(path: string): File {
    const file = this.files.get(path) ?? openSegmentSync(this.#fs, path)
    this.files.set(path, file)
    return file
  }

  /** The segments that the log has now, and those that it has deleted since they were opened. */
  async describe(): Promise<SegmentFile[]> {
    const others = await readSegmentFiles(this.#fs, this.#directory, this.#format, await this.openNew())
    // A segment may have grown since it was opened.
    const open = [...this.#described.values()].map(one => ({ ...one, fileBytes: this.open(one.path).sizeSync() }))
    return [...open, ...others]
  }

  /** The object can be used again afterwards. */
  async close(): Promise<void> {
    const files = [...this.files.values()]
    this.files.clear()
    this.#described.clear()
    await Promise.all(files.map(file => file.close()))
  }
}
