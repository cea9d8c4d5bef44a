import { type DurableWatermark, encodeWatermark, WATERMARK_MAGIC } from '../../codec/metadata/manifest.js'
import { TwoSlotFile } from '../../file-system/two-slot-file.js'
import type { File, FileSystem } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'

/** Under load the mark moves at most this often, and lies at most this far behind the last sync. */
const INTERVAL_MS = 10
/** What comes so long after the mark was written last comes after a rest, and is published at once. */
const REST_MS = 2

/** 'soon': at once after a rest, else with others. 'later': more is being written already, so with others. */
export type When = 'now' | 'soon' | 'later'

/**
 * Keeps the mark file: how far the log is durable, for readers in other processes. It is never synced, so after a power cut it can
 * only be too low; a failure to write it harms nobody but those readers, and is reported.
 */
export class WatermarkWriter {
  readonly #clock: Clock
  readonly #file: TwoSlotFile
  readonly #onError: (error: unknown) => void
  #latest: DurableWatermark | undefined
  #timer: (() => void) | undefined
  #writtenAt = Number.NEGATIVE_INFINITY
  #writing: Promise<void> = Promise.resolve()

  constructor(clock: Clock, file: TwoSlotFile, onError: (error: unknown) => void) {
    this.#clock = clock
    this.#file = file
    this.#onError = onError
  }

  /** Opens the mark of a directory, or makes one where there is none or it is damaged: it holds nothing that is not known otherwise. */
  static async open(fs: FileSystem, path: string, initial: DurableWatermark): Promise<TwoSlotFile> {
    const opened = await TwoSlotFile.openOwn(fs, path, WATERMARK_MAGIC)
    if (opened.kind === 'ok') return opened.file
    if (opened.kind !== 'missing') await fs.unlink(path)
    return TwoSlotFile.create(fs, path, WATERMARK_MAGIC, encodeWatermark(initial), { sync: false })
  }

  /**
   * Notes a position; what is not written at once is written with others at the end of the interval. So readers hear at once of what comes
   * a few hundred times a second, and a writer that is busy writes no more marks than it always did, however long each of its commits
   * takes. Never rejects.
   */
  update(mark: DurableWatermark, when: When): Promise<void> {
    this.#latest = mark
    if (when === 'now') return this.#write()
    if (this.#timer !== undefined) return Promise.resolve()
    const rested = this.#clock.monotonic() - this.#writtenAt
    if (when === 'soon' && rested >= REST_MS) return this.#write()
    this.#timer = this.#clock.setTimer(() => void this.#write(), Math.max(0, INTERVAL_MS - rested))
    return Promise.resolve()
  }

  get file(): File {
    return this.#file.file
  }

  /** Writes no more. */
  drop(): void {
    this.#timer?.()
    this.#timer = this.#latest = undefined
  }

  async close(): Promise<void> {
    this.#timer?.()
    await this.#writing
    await this.#file.close()
  }

  #write(): Promise<void> {
    this.#timer?.()
    this.#timer = undefined
    const mark = this.#latest
    if (mark === undefined) return this.#writing
    this.#latest = undefined
    this.#writtenAt = this.#clock.monotonic()
    this.#writing = this.#file.write(encodeWatermark(mark), { sync: false }).catch(this.#onError)
    return this.#writing
  }
}
