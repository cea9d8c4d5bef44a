import type { IndexContent, SparseIndex } from '../codec/metadata/segment-index.js'
import type { FileSystem } from '../common/backend/file-system.js'
import type { Logger } from '../common/types/opening.js'
import { isIndexed, writeIndex } from '../segments/catalog/index-file.js'
import { indexName } from '../segments/model/name.js'
import { hasFileOf, type Segment } from '../segments/model/segment.js'
import { ScanFailure } from '../segments/reading/scan.js'
import type { SegmentStore } from '../segments/writing/segment-store.js'
import { unreadable } from './reading/errors.js'
import type { ReadSide } from './reading/read-side.js'

export interface IndexWriterConfig {
  fs: FileSystem
  store: Pick<SegmentStore, 'corruption' | 'directory' | 'ownership' | 'segments'>
  reads: Pick<ReadSide, 'tables' | 'seekIndex'>
  logger: Logger
  /** Called after the index file of a segment was written. */
  onSaved: (segment: Segment) => void
}

interface Job {
  segment: Segment
  /** Undefined if the segment must be scanned to build it. */
  sparseIndex: SparseIndex | undefined
}

/** Writes segment index files in the background. They are caches, so appends never wait and a failure is only logged. */
export class IndexWriter {
  readonly #config: IndexWriterConfig
  #jobs: Job[] = []
  #running: Promise<void> | undefined

  constructor(config: IndexWriterConfig) {
    this.#config = config
  }

  /** Queues the index file of a sealed segment. */
  add(segment: Segment): void {
    if (isIndexed(segment) && !this.#jobs.some(job => job.segment === segment)) {
      this.#jobs.push({ segment, sparseIndex: this.#config.reads.tables.sparseIndex(segment) })
      this.#start()
    }
  }

  #start(): void {
    if (this.#jobs.length === 0) return
    this.#running ??= this.#run().finally(() => {
      this.#running = undefined
      this.#start() // Jobs may have been queued in the meantime.
    })
  }

  /** Finishes the queued writes, except those that would need a segment scan, and indexes the active segment. */
  async close(): Promise<void> {
    this.#jobs = this.#jobs.filter(({ sparseIndex }) => sparseIndex !== undefined)
    while (this.#running !== undefined) await this.#running
    this.#jobs.push({ segment: this.#config.store.segments.at(-1)!, sparseIndex: undefined })
    await this.#run()
  }

  async #run(): Promise<void> {
    for (let job = this.#jobs.shift(); job !== undefined; job = this.#jobs.shift()) await this.#write(job)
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
    const { fs, store, reads, logger, onSaved } = this.#config
    const path = indexName(segment.path)
    const exists = () => hasFileOf(store.segments, segment)
    try {
      const content = exists() ? await this.#buildContent(job) : undefined
      if (content === undefined) return
      await store.ownership.assertIfDue()
      if (!exists()) return
      segment.isBare = false
      await writeIndex(fs, store.directory, segment, content)
      reads.tables.indexWritten(segment)
      onSaved(segment)
      // The segment may have been deleted during the write, which would orphan the index.
      if (!exists()) await fs.unlink(path)
    } catch (error) {
      store.corruption.note(error instanceof ScanFailure ? unreadable(error, segment.firstIndex) : error)
      logger.warn({ path, error }, 'cannot write a segment index, reads will scan the segment')
    }
  }
}
