import type { DurableWatermark, Manifest } from '../../codec/metadata/manifest.js'
import type { Format, SegmentHeader } from '../../codec/record/format.js'
import type { Position } from '../../core/backend.js'
import { WalError } from '../../core/errors.js'
import type { Logger, ReplicaInfo } from '../../core/types.js'
import type { FileSystem } from '../../file-system/types.js'
import type { Segment } from '../../segments/model/segment.js'
import { freeze } from '../../segments/model/segment.js'
import type { StoreListener } from '../../segments/writing/segment-store.js'
import type { ByteRun } from '../../segments/writing/segment-writer.js'
import type { Clock } from '../../util/clock.js'
import type { WriteSide } from '../writing/write-side.js'
import { type ReplicaPolicy, Replicas } from './replicas.js'

/** Who is told of everything that happens to a log, beside what happens to its files: what its consumers have stored. */
export interface CopyTap extends StoreListener {
  /** Undefined: the consumer was deleted. */
  checkpoint(name: string, stored: { logId: string; position: Position } | undefined): void
  /** The log has left service. */
  ended(error: WalError | undefined): void
}

/** A log's files between two commits; everything later is told to the tap. */
export interface CopySnapshot {
  /** Oldest first; the last one is a copy of the active segment as it was. */
  readonly segments: readonly Segment[]
  readonly manifest: Manifest
  readonly mark: DurableWatermark
  /** Lets retention go on. */
  release(): void
}

export interface CopySourceConfig {
  fs: FileSystem
  clock: Clock
  logger: Logger
  writing: Pick<WriteSide<never>, 'store' | 'syncedIndex' | 'durableIndex' | 'lastIndex' | 'betweenWrites'>
  policy: ReplicaPolicy
  /** Keeps retention from every segment until the function it returns is called. */
  pin: () => () => void
  /** Takes the log out of service. */
  fail: (error: WalError) => void
  onEnd: (listener: (error: WalError | undefined) => void) => () => void
}

/** What a log shows those who copy it, byte by byte, and what it knows of their copies. */
export class CopySource implements StoreListener {
  readonly replicas: Replicas
  readonly #config: CopySourceConfig
  readonly #taps = new Set<CopyTap>()
  readonly #infos = new Set<() => ReplicaInfo[]>()
  /** Where the bytes that were told end. */
  #told = { segmentId: 0, offset: 0 }

  constructor(config: CopySourceConfig) {
    this.#config = config
    this.replicas = new Replicas(config.writing.store.directory, config.clock, config.policy)
  }

  get fs(): FileSystem {
    return this.#config.fs
  }

  get clock(): Clock {
    return this.#config.clock
  }

  get logger(): Logger {
    return this.#config.logger
  }

  get directory(): string {
    return this.#config.writing.store.directory
  }

  get format(): Format {
    return this.#config.writing.store.format
  }

  get logId(): string {
    return this.#config.writing.store.logId
  }

  get epochs() {
    return this.#config.writing.store.epochs
  }

  get durableIndex(): number {
    return this.#config.writing.durableIndex
  }

  get lastIndex(): number {
    return this.#config.writing.lastIndex
  }

  /** Takes a picture of the files, and tells the tap of everything that happens from that moment on, until it is taken off. */
  async open(tap: CopyTap): Promise<CopySnapshot> {
    const { writing, pin } = this.#config
    const release = pin()
    try {
      let taken: Omit<CopySnapshot, 'release'> | undefined
      const take = async () => {
        await writing.store.own.assert()
        taken = this.#take(tap)
      }
      await writing.betweenWrites(take)
      return { ...taken!, release }
    } catch (error) {
      release()
      throw error
    }
  }

  #take(tap: CopyTap): Omit<CopySnapshot, 'release'> {
    const { writing, onEnd } = this.#config
    const { store } = writing
    const { segments, manifest } = store.snapshot(writing.syncedIndex)
    const active = freeze(segments.at(-1)!)
    if (this.#taps.size === 0) {
      this.#told = { segmentId: active.id, offset: active.end.offset }
      store.tap = this
    }
    this.#taps.add(tap)
    const stop = onEnd(error => {
      this.#ends.delete(tap)
      tap.ended(error)
    })
    this.#ends.set(tap, stop)
    return { segments: [...segments.slice(0, -1), active], manifest, mark: store.markAt(writing.syncedIndex) }
  }

  readonly #ends = new Map<CopyTap, () => void>()

  /** Tells the tap of nothing any more. */
  close(tap: CopyTap): void {
    this.#ends.get(tap)?.()
    this.#ends.delete(tap)
    this.#taps.delete(tap)
    if (this.#taps.size === 0) this.#config.writing.store.tap = undefined
  }

  /** Another writer has taken over: this one stops, and whoever waits for a copy is told. */
  fence(error: WalError): void {
    this.replicas.lose(error)
    const message = `The log in ${this.directory} was taken over: ${error.message} Nothing more is written here. Which of the last entries the new writer has is unknown: read them there.`
    this.#config.fail(new WalError('WAL_FAILED', message, { cause: error }))
  }

  /** What is known of the copies, for the log's figures; returns a function that takes it back. */
  tellOf(infos: () => ReplicaInfo[]): () => void {
    this.#infos.add(infos)
    return () => this.#infos.delete(infos)
  }

  /** Undefined where nobody copies the log. */
  infos(): ReplicaInfo[] | undefined {
    return this.#infos.size === 0 ? undefined : [...this.#infos].flatMap(infos => infos())
  }

  // ---- what happens to the files

  writing(segmentId: number, offset: number, bytes: { runs: readonly ByteRun[]; lastIndex: number }): void {
    const isBehind = segmentId === this.#told.segmentId && offset === this.#told.offset
    // A write that was refused is done again, perhaps with others: what the copies have of it is replaced.
    if (!isBehind) this.replicas.rewind(this.#config.writing.store.active.lastIndex)
    const length = bytes.runs.reduce((sum, { start, end }) => sum + end - start, 0)
    this.#told = { segmentId, offset: offset + length }
    for (const tap of this.#taps) tap.writing(segmentId, offset, bytes)
  }

  durable(mark: DurableWatermark): void {
    for (const tap of this.#taps) tap.durable(mark)
  }

  published(header: SegmentHeader): void {
    const { predecessor, firstIndex, publishedEnd } = header
    const goesOn = predecessor?.id === this.#told.segmentId && predecessor.endOffset === this.#told.offset
    if (!goesOn) this.replicas.rewind(firstIndex - 1)
    this.#told = {
      segmentId: header.id,
      offset: publishedEnd || this.#config.writing.store.format.encodeHeader(header).length,
    }
    for (const tap of this.#taps) tap.published(header)
  }

  noted(manifest: Manifest): void {
    for (const tap of this.#taps) tap.noted(manifest)
  }

  /** A consumer's position was stored; undefined: the consumer was deleted. */
  checkpoint(name: string, stored: { logId: string; position: Position } | undefined): void {
    for (const tap of this.#taps) tap.checkpoint(name, stored)
  }
}
