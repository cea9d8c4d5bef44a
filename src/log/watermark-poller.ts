import { type DurableWatermark, decodeWatermark, WATERMARK_MAGIC } from '../codec/metadata/manifest.js'
import { type SlotContent, TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'

/** Of so many looks that nobody asked for, one is at all of the writer's files. */
const GLANCES = 4

type Found = SlotContent | { kind: 'missing' }

/** A look at what changes most: all that a writer does, but cuts at the front, moves the mark. */
export class WatermarkPoller {
  readonly #fs: FileSystem
  readonly #path: string
  #mark: Buffer | undefined
  #count = 0

  /** `path`: the mark's. */
  constructor(fs: FileSystem, path: string) {
    this.#fs = fs
    this.#path = path
  }

  /** The mark's file as it is. */
  read(): Promise<Found> {
    return TwoSlotFile.read(this.#fs, this.#path, WATERMARK_MAGIC)
  }

  /** What the file held when all was read; returns the mark in it. */
  saw(found: Found): DurableWatermark | undefined {
    this.#mark = found.kind === 'ok' ? Buffer.from(found.payload) : undefined
    return this.#mark && decodeWatermark(this.#mark)
  }

  /** Whether all is to be read. */
  async mayHaveChanged(): Promise<boolean> {
    this.#count = (this.#count + 1) % GLANCES
    if (this.#count === 0) return true
    const mark = await this.read()
    return mark.kind !== 'ok' || this.#mark === undefined || !this.#mark.equals(mark.payload)
  }
}
