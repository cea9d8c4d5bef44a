import type { SparseIndex } from '../codec/metadata/segment-index.js'
import { sizes } from '../core/tuning.js'
import type { Logger } from '../core/types.js'
import { removeFile } from '../file-system/remove-file.js'
import type { FileSystem } from '../file-system/types.js'
import { writeHeaderCache } from '../segments/catalog/header-cache.js'
import { isIndexed, writeIndex } from '../segments/catalog/index-file.js'
import { LazySegment } from '../segments/catalog/lazy-segment.js'
import { HEADER_CACHE_NAME, indexName } from '../segments/model/name.js'
import type { Segment } from '../segments/model/segment.js'
import type { SegmentStore } from '../segments/writing/segment-store.js'
import type { OffsetTables } from './reading/offset-tables.js'

export interface IndexWriterConfig {
  fs: FileSystem
  /** The chain as it is, and whether the names in its directory still lead to the log's own files: else nothing is written. */
  store: Pick<SegmentStore, 'directory' | 'logId' | 'own' | 'segments'>
  tables: Pick<OffsetTables, 'placesOf' | 'readPlaces' | 'hasIndex'>
  logger: Logger
  /** Id of the newest segment in the inventory; 0 for none. */
  listedUpTo: number
}

interface Job {
  segment: Segment
  places: SparseIndex | undefined
}

/** So many of all segments may be missing in the inventory while the log is open: writing it costs the more the more there are. */
const UNLISTED_SHARE = 1 / 8

/**
 * Writes the indexes of sealed segments, one after the other, and the inventory of all of them, beside whatever else the log does: nothing
 * waits for it, and what goes wrong costs no more than reading a segment once when somebody looks for one of its entries, or all headers
 * at the next opening.
 */
export class IndexWriter {
  readonly #config: IndexWriterConfig
  #jobs: Job[] = []
  #running: Promise<void> | undefined
  #listedUpTo: number

  constructor(config: IndexWriterConfig) {
    this.#config = config
    this.#listedUpTo = config.listedUpTo
    this.#start()
  }

  sealed(segment: Segment): void {
    this.add(segment, this.#config.tables.placesOf(segment))
  }

  /** `places`: where its entries lie, where that is known; else the segment is read. */
  add(segment: Segment, places: SparseIndex | undefined): void {
    if (isIndexed(segment)) this.#jobs.push({ segment, places })
    this.#start()
  }

  #start(): void {
    const share = this.#config.store.segments.length * UNLISTED_SHARE
    if (this.#jobs.length === 0 && !this.#isBehind(share)) return
    this.#running ??= this.#run(share).finally(() => {
      this.#running = undefined
      this.#start() // What came while the inventory was written.
    })
  }

  /** Resolves once what is known is written. What would have to be read first is left to whoever needs it. */
  async close(): Promise<void> {
    this.#jobs = this.#jobs.filter(({ places }) => places !== undefined)
    while (this.#running !== undefined) await this.#running
    await this.#run(0)
  }

  async #run(share: number): Promise<void> {
    for (let job = this.#jobs.shift(); job !== undefined; job = this.#jobs.shift()) await this.#write(job)
    if (this.#isBehind(share)) await this.#writeInventory()
  }

  /** Whether more sealed segments than `share` are missing in the inventory, and more than an opening reads in no time. */
  #isBehind(share: number): boolean {
    const { segments } = this.#config.store
    const listed = segments.findLastIndex(({ id }) => id === this.#listedUpTo) + 1
    return segments.length - 1 - listed >= Math.max(share, sizes.inventoryMinSegments)
  }

  async #writeInventory(): Promise<void> {
    const { fs, store, logger } = this.#config
    const { directory, logId } = store
    const sealed = store.segments.slice(0, -1)
    // What cannot be written now is not tried again with each segment.
    this.#listedUpTo = sealed.at(-1)!.id
    const isRefuted = () => sealed.some(segment => segment instanceof LazySegment && segment.isRefuted)
    if (isRefuted()) return
    try {
      await store.own.assertIfDue()
      await writeHeaderCache(fs, directory, logId, sealed)
      // By who has read one meanwhile.
      if (isRefuted()) await removeFile(fs, `${directory}/${HEADER_CACHE_NAME}`)
    } catch (error) {
      const path = `${directory}/${HEADER_CACHE_NAME}`
      logger.warn({ path, error }, 'the inventory of segments could not be written')
    }
  }

  async #write({ segment, places }: Job): Promise<void> {
    const { fs, store, tables, logger } = this.#config
    const path = indexName(segment.path)
    try {
      const known = places ?? (await tables.readPlaces(segment))
      await store.own.assertIfDue()
      if (!this.#isThere(segment)) return
      await writeIndex(fs, store.directory, segment, known)
      tables.hasIndex(segment)
      // It was removed meanwhile, and whoever removed it saw no index.
      if (!this.#isThere(segment)) await fs.unlink(path)
    } catch (error) {
      logger.warn(
        { path, error },
        'the index of a sealed segment could not be written; its entries are found by reading it',
      )
    }
  }

  #isThere({ path }: Segment): boolean {
    return this.#config.store.segments.some(segment => segment.path === path)
  }
}
