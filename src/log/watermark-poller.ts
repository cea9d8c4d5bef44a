import { type DurableWatermark, decodeWatermark, WATERMARK_MAGIC } from '../codec/metadata/manifest.js'
import { type SlotContent, TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'

/** Every nth poll also reads the manifest. */
const GLANCES = 4

type Found = SlotContent | { kind: 'missing' }

/** A cheap change check for followers. Every change to the log except head truncation updates the watermark file. */
export class WatermarkPoller {
  readonly #fs: FileSystem
  readonly #path: string
  #mark: Buffer | undefined
  #count = 0

  constructor(fs: FileSystem, path: string) {
    this.#fs = fs
    this.#path = path
  }

  read(): Promise<Found> {
    return TwoSlotFile.read(this.#fs, this.#path, WATERMARK_MAGIC)
  }

  /** Remembers the file content for later comparison and returns the decoded watermark. */
  saw(found: Found): DurableWatermark | undefined {
    this.#mark = found.kind === 'ok' ? Buffer.from(found.payload) : undefined
    return this.#mark && decodeWatermark(this.#mark)
  }

  /** Whether a full check is needed. */
  async mayHaveChanged(): Promise<boolean> {
    this.#count = (this.#count + 1) % GLANCES
    if (this.#count === 0) return true
    const mark = await this.read()
    return mark.kind !== 'ok' || this.#mark === undefined || !this.#mark.equals(mark.payload)
  }
}
