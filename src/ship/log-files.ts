import { createFormat } from '../codec/create-format.js'
import {
  decodeManifest,
  decodeWatermark,
  MANIFEST_MAGIC,
  type Manifest,
  WATERMARK_MAGIC,
} from '../codec/metadata/manifest.js'
import type { Epoch, Format } from '../codec/record/format.js'
import { CheckpointDirectory, listConsumers } from '../consumers/checkpoint-directory.js'
import type { Position } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import { TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'
import { readManifest } from '../segments/catalog/load.js'
import { type FollowView, Inconsistent, isAdvance, loadFollowView } from '../segments/follower/view.js'
import { CONSUMERS_NAME, MANIFEST_NAME, WATERMARK_NAME } from '../segments/model/name.js'
import type { Segment } from '../segments/model/segment.js'
import type { Clock } from '../util/clock.js'
import { pauseOrAbort } from '../util/clock.js'

/** What the files of a log say of it at one moment: only what is durable, and nothing that can be taken back unseen. */
export interface LogView {
  readonly manifest: Manifest
  readonly firstIndex: number
  readonly lastIndex: number
  /** Oldest first. Of the newest one only header and end offset are known. */
  readonly segments: readonly Segment[]
  readonly epochs: readonly Epoch[]
}

/** While the writer changes them, files may not fit together; a moment later they do. */
const ATTEMPTS = 20
const RETRY_MS = 10

/**
 * Looks at a log beside its writer, as a follower does: in the writer's process or another one, while the log is open, and after it was
 * closed. Takes no lock and writes nothing.
 */
export class LogFiles {
  readonly fs: FileSystem
  readonly directory: string
  readonly #clock: Clock
  #format: Format | undefined
  #view: FollowView | undefined

  constructor(fs: FileSystem, directory: string, clock: Clock) {
    this.fs = fs
    this.directory = directory
    this.#clock = clock
  }

  /** Known from the first look on. */
  get format(): Format {
    return this.#format!
  }

  /** Cheap while the writer only appends. Rejects as `followWal` does. */
  async look(): Promise<LogView> {
    for (let attempt = 1; ; attempt++) {
      try {
        return (await this.#advance()) ?? (await this.#reload())
      } catch (error) {
        const mayPass = error instanceof Inconsistent || (error instanceof WalError && error.code === 'WAL_CORRUPT')
        if (!mayPass || attempt === ATTEMPTS) throw error
        this.#view = undefined
        await pauseOrAbort(this.#clock, RETRY_MS)
      }
    }
  }

  /** Stored positions by consumer. Of one that cannot be read now nothing is told. */
  async checkpoints(logId: string): Promise<Map<string, Position>> {
    const directory = `${this.directory}/${CONSUMERS_NAME}`
    const names = await listConsumers(this.fs, directory)
    const stored = new CheckpointDirectory(this.fs, directory, names)
    const found = new Map<string, Position>()
    for (const name of names) {
      const checkpoint = stored.load(name)
      if (checkpoint.kind === 'ok' && checkpoint.logId === logId) found.set(name, checkpoint.position)
    }
    return found
  }

  /** The view that is known with a newer end; undefined where more than that has changed. */
  async #advance(): Promise<LogView | undefined> {
    const view = this.#view
    if (view === undefined) return undefined
    const [manifest, mark] = await Promise.all([
      TwoSlotFile.read(this.fs, `${this.directory}/${MANIFEST_NAME}`, MANIFEST_MAGIC),
      TwoSlotFile.read(this.fs, `${this.directory}/${WATERMARK_NAME}`, WATERMARK_MAGIC),
    ])
    const known = JSON.stringify(view.manifest)
    if (manifest.kind !== 'ok' || JSON.stringify(decodeManifest(Buffer.from(manifest.payload))) !== known)
      return undefined
    const seen = mark.kind === 'ok' ? decodeWatermark(Buffer.from(mark.payload)) : undefined
    if (seen === undefined) return view
    if (!isAdvance(seen, view)) return undefined
    const newest = view.segments.at(-1)!
    if (seen.index > view.lastIndex) {
      newest.end = { ...newest.end, offset: Math.max(seen.offset, newest.end.offset), lastIndex: seen.index }
      this.#view = { ...view, lastIndex: seen.index }
    }
    return this.#view
  }

  async #reload(): Promise<LogView> {
    const manifest = await readManifest(this.fs, this.directory)
    if (manifest.newestId === 0) throw new Inconsistent('the log is being created')
    this.#format ??= createFormat(manifest.format, manifest.logId)
    this.#view = await loadFollowView(this.fs, this.directory, this.#format, manifest)
    return this.#view
  }
}
