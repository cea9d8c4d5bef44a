import {
  type DurableWatermark,
  decodeWatermarkPosition,
  MANIFEST_MAGIC,
  WATERMARK_MAGIC,
} from '../../codec/metadata/manifest.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import type { InlineIo } from '../../file-system/inline-io.js'
import { readFully, readFullySync } from '../../file-system/transfer.js'
import { peekPayload, TWO_SLOT_FILE_BYTES } from '../../file-system/two-slot-file.js'
import type { Clock } from '../../util/clock.js'
import { orUndefined } from '../../util/promises.js'
import { tryGet } from '../../util/try-get.js'

export interface OpenWatermarkConfig {
  fs: FileSystem
  clock: Clock
  io: InlineIo
  watermarkPath: string
  manifestPath: string
  /** Whether this is the manifest of the follower's state. Call close() before the state gets another one. */
  isKnownManifest: (payload: Uint8Array) => boolean
}

/** A writer is busy if its commits are less than this far apart. */
const BUSY_MS = 50
/** No event tells of a directory that was moved, so the files are opened again this often. */
const REOPEN_MS = 100

/**
 * A shortcut for following a busy writer. It keeps the watermark and the manifest open from one commit to the next, and
 * compares the manifest's bytes instead of decoding them.
 *
 * An open file may have been replaced or deleted, so the result counts only if it advances the follower within its epoch
 * and segment. Each writer starts an epoch, and updates its manifest in place, so the open manifest is then that writer's.
 * With any other result, the follower closes both files and reads them by path.
 */
export class OpenWatermark {
  readonly #config: OpenWatermarkConfig
  readonly #bytes = Buffer.alloc(TWO_SLOT_FILE_BYTES)
  #watermark: File | undefined
  #manifest: File | undefined
  #knownManifest: Buffer | undefined
  #busyUntil = -Infinity
  #openUntil = -Infinity

  constructor(config: OpenWatermarkConfig) {
    this.#config = config
  }

  /** Whether the shortcut is worth trying. */
  get isBusy(): boolean {
    return this.#config.clock.monotonic() < this.#busyUntil
  }

  /** Notes that the follower has found a commit, by either route. */
  advanced(): void {
    this.#busyUntil = this.#config.clock.monotonic() + BUSY_MS
  }

  /** Resolves to undefined if the manifest has changed or a read fails. The read by path reports any error. */
  read(): Promise<DurableWatermark | undefined> {
    return orUndefined(this.#readBoth())
  }

  /** Makes the next read() open the files again. Unlike close(), it may be called during a read. */
  expire(): void {
    this.#openUntil = -Infinity
  }

  close(): void {
    // They are read-only, so a failed close cannot lose data.
    for (const file of [this.#watermark, this.#manifest]) tryGet(() => file?.closeSync())
    this.#watermark = this.#manifest = this.#knownManifest = undefined
    this.#busyUntil = this.#openUntil = -Infinity
  }

  async #readBoth(): Promise<DurableWatermark | undefined> {
    const { clock, watermarkPath, manifestPath, isKnownManifest } = this.#config
    const now = clock.monotonic()
    if (now >= this.#openUntil) {
      this.close()
      this.#openUntil = now + REOPEN_MS
    }

    this.#watermark ??= await this.#open(watermarkPath)
    if ((await this.#readWhole(this.#watermark)) < TWO_SLOT_FILE_BYTES) return undefined
    const payload = peekPayload(this.#bytes, WATERMARK_MAGIC)
    const watermark = payload && decodeWatermarkPosition(Buffer.from(payload))

    // The manifest is read last, as it is by path.
    this.#manifest ??= await this.#open(manifestPath)
    if ((await this.#readWhole(this.#manifest)) < TWO_SLOT_FILE_BYTES) return undefined
    if (this.#knownManifest?.equals(this.#bytes)) return watermark

    const manifest = peekPayload(this.#bytes, MANIFEST_MAGIC)
    if (manifest === undefined || !isKnownManifest(manifest)) return undefined
    this.#knownManifest = Buffer.from(this.#bytes)
    return watermark
  }

  #open(path: string): File | Promise<File> {
    const { fs, io } = this.#config
    return io.allows(0) ? io.run(() => fs.openSync(path)) : fs.open(path, 'read')
  }

  #readWhole(file: File): number | Promise<number> {
    const { io } = this.#config
    if (!io.allows(TWO_SLOT_FILE_BYTES)) return readFully(file, this.#bytes, TWO_SLOT_FILE_BYTES, 0)
    return io.run(() => readFullySync(file, this.#bytes, TWO_SLOT_FILE_BYTES, 0))
  }
}
