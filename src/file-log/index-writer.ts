import type { IndexContent, SparseIndex } from '../codec/metadata/segment-index.js'
import { sizes } from '../core/tuning.js'
import type { Logger } from '../core/types.js'
import { removeFile } from '../file-system/remove-file.js'
import type { FileSystem } from '../file-system/types.js'
import { writeHeaderCache } from '../segments/catalog/header-cache.js'
import { isIndexed, writeIndex } from '../segments/catalog/index-file.js'
import { LazySegment } from '../segments/catalog/lazy-segment.js'
import { HEADER_CACHE_NAME, indexName } from '../segments/model/name.js'
import type { Segment } from '../segments/model/segment.js'
import { ScanFailure } from '../segments/reading/scan.js'
import type { SegmentStore } from '../segments/writing/segment-store.js'
import { unreadable } from './reading/errors.js'
import type { ReadSide } from './reading/read-side.js'

export interface IndexWriterConfig {
  fs: FileSystem
  store: Pick<SegmentStore, 'corruption' | 'directory' | 'logId' | 'ownership' | 'segments'>
  reads: Pick<ReadSide, 'tables' | 'seekIndex'>
  logger: Logger
  /** Id of the newest segment in the header cache, or 0. */
  lastCachedId: number
}

interface Job {
  segment: Segment
  /** Undefined if the segment must be scanned to build it. */
  sparseIndex: SparseIndex | undefined
}

/** The header cache is rewritten once it lacks this share of the segments, which amortizes the cost. */
const MAX_UNCACHED_SHARE = 1 / 8

/**
 * Writes segment index files and the header cache in the background. Both are caches, so appends never wait for them
 * and a failure is only logged.
 */
export class IndexWriter {
  readonly #config: IndexWriterConfig
  #jobs: Job[] = []
  #running: Promise<void> | undefined
  #lastCachedId: number

  constructor(config: IndexWriterConfig) {
    this.#config = config
    this.#lastCachedId = config.lastCachedId
    this.#start()
  }

  /** Queues the index file of a sealed segment. */
  add(segment: Segment): void {
    if (isIndexed(segment) && !this.#jobs.some(job => job.segment === segment)) {
      this.#jobs.push({ segment, sparseIndex: this.#config.reads.tables.sparseIndex(segment) })
    }
    this.#start()
  }

  #start(): void {
    const share = this.#config.store.segments.length * MAX_UNCACHED_SHARE
    if (this.#jobs.length === 0 && !this.#isHeaderCacheStale(share)) return
    this.#running ??= this.#run(share).finally(() => {
      this.#running = undefined
      this.#start() // Jobs may have been queued in the meantime.
    })
  }

  /** Finishes the queued writes, except those that would need a segment scan, and indexes the active segment. */
  async close(): Promise<void> {
    this.#jobs = this.#jobs.filter(({ sparseIndex }) => sparseIndex !== undefined)
    while (this.#running !== undefined) await this.#running
    this.#jobs.push({ segment: this.#config.store.segments.at(-1)!, sparseIndex: undefined })
    await this.#run(0)
  }

  async #run(share: number): Promise<void> {
    for (let job = this.#jobs.shift(); job !== undefined; job = this.#jobs.shift()) await this.#write(job)
    if (this.#isHeaderCacheStale(share)) await this.#writeHeaderCache()
  }

  /** Whether enough sealed segments are missing from the header cache to justify a rewrite. */
  #isHeaderCacheStale(share: number): boolean {
    const { segments } = this.#config.store
    const cached = segments.findLastIndex(({ id }) => id === this.#lastCachedId) + 1
    return segments.length - 1 - cached >= Math.max(share, sizes.headerCacheMinSegments)
  }

  async #writeHeaderCache(): Promise<void> {
    const { fs, store, logger } = this.#config
    const { directory, logId } = store
    const sealed = store.segments.slice(0, -1)
    // This is set before the write, so that a failed write is not retried on every rotation.
    this.#lastCachedId = sealed.at(-1)!.id
    const hasStaleHeader = () => sealed.some(segment => segment instanceof LazySegment && segment.hasStaleHeader)
    if (hasStaleHeader()) return
    try {
      await store.ownership.assertIfDue()
      await writeHeaderCache(fs, directory, logId, sealed)
      // A reader may have found a stale header during the write.
      if (hasStaleHeader()) await removeFile(fs, `${directory}/${HEADER_CACHE_NAME}`)
    } catch (error) {
      const path = `${directory}/${HEADER_CACHE_NAME}`
      logger.warn({ path, error }, 'cannot write the segment header cache')
    }
  }

  async #buildContent({ segment, sparseIndex }: Job): Promise<IndexContent | undefined> {
    const { tables, seekIndex } = this.#config.reads
    if (!segment.sealed) {
      const seekPoints = await seekIndex.unsavedPoints(segment)
      return seekPoints && { seekPoints }
    }
    const seekPoints = await seekIndex.allPoints(segment)
    return { seekPoints, sparseIndex: sparseIndex ?? (await tables.scanSparseIndex(segment)) }
  }

  async #write(job: Job): Promise<void> {
    const { segment } = job
    const { fs, store, reads, logger } = this.#config
    const path = indexName(segment.path)
    try {
      const content = this.#exists(segment) ? await this.#buildContent(job) : undefined
      if (content === undefined) return
      await store.ownership.assertIfDue()
      if (!this.#exists(segment)) return
      await writeIndex(fs, store.directory, segment, content)
      reads.tables.indexWritten(segment)
      // The segment may have been deleted during the write, which would orphan the index.
      if (!this.#exists(segment)) await fs.unlink(path)
    } catch (error) {
      store.corruption.note(error instanceof ScanFailure ? unreadable(error, segment.firstIndex) : error)
      logger.warn({ path, error }, 'cannot write a segment index, reads will scan the segment')
    }
  }

  #exists({ path }: Segment): boolean {
    return this.#config.store.segments.some(segment => segment.path === path)
  }
}
