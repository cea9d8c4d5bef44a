import { type DurableWatermark, encodeManifest, encodeWatermark, type Manifest } from '../codec/metadata/manifest.js'
import type { SegmentHeader } from '../codec/record/format.js'
import { listConsumers } from '../consumers/checkpoint-directory.js'
import { readCheckpoint } from '../consumers/checkpoint-file.js'
import type { Position } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import { isMissing } from '../file-system/errno.js'
import { readFully } from '../file-system/transfer.js'
import type { CopySnapshot, CopySource, CopyTap } from '../log/replicas/copy-source.js'
import { CONSUMERS_NAME } from '../segments/model/name.js'
import type { Segment } from '../segments/model/segment.js'
import type { ByteRun } from '../segments/writing/segment-writer.js'
import type { Channel } from './channel.js'
import { frame, jsonFrame, KIND } from './frame.js'
import { DATA_MAX_BYTES, dataFrame, liveFrame, segmentFrame } from './messages.js'

export interface SessionParts {
  source: CopySource
  channel: Channel
  /** What may wait here to be sent while the copy catches up, or is slow; beyond that it is read from the files again. */
  maxPendingBytes: number
  /** The copy has all there is. */
  onLive: () => void
}

/** The mark is told with what is sent next, or after so long by itself. */
const MARK_DELAY_MS = 5

/** What a copy has no way on from. */
export class Gap extends Error {}

/** Where the bytes that were sent end. */
interface Place {
  segmentId: number
  offset: number
}

/**
 * Sends one copy the log: first what is in the files, a picture of them at a time, and then each commit as it is written. What happens
 * while the files are read waits in a queue; if that grows beyond its bound, because the copy is slow or far behind, it is thrown away and
 * another picture is taken, which has it all.
 */
export class ReplicaSession implements CopyTap {
  readonly #source: CopySource
  readonly #channel: Channel
  readonly #maxPendingBytes: number
  #queue: Buffer[] | undefined = []
  #queuedBytes = 0
  /** The queue was thrown away, or the copy was too slow for what happens: it catches up from the files. */
  #isBehind = false
  #sent: Place | undefined
  /** As `#sent`, with what waits in the queue. */
  #told: Place | undefined
  #markDue: DurableWatermark | undefined
  #cancelMark: (() => void) | undefined
  #isEnded = false

  readonly #onLive: () => void

  constructor({ source, channel, maxPendingBytes, onLive }: SessionParts) {
    this.#onLive = onLive
    this.#source = source
    this.#channel = channel
    this.#maxPendingBytes = maxPendingBytes
  }

  get state(): 'catching-up' | 'live' {
    return this.#queue === undefined ? 'live' : 'catching-up'
  }

  get pendingBytes(): number {
    return this.#queuedBytes + this.#channel.pendingBytes
  }

  /**
   * Takes the first picture; `begin` decides from it where to begin, and says so to the copy. Resolves when the connection is closed.
   * Rejects with Gap where the copy has to begin anew, and with what the files say.
   */
  async run(begin: (snapshot: CopySnapshot) => Place | undefined): Promise<void> {
    let isFirst = true
    while (!this.#channel.isClosed && !this.#isEnded) {
      const snapshot = await this.#take()
      try {
        if (isFirst) {
          const from = begin(snapshot)
          if (from === undefined) return
          this.#sent = from
        }
        await this.#catchUp(snapshot, isFirst)
        isFirst = false
      } finally {
        snapshot.release()
      }
      await this.#goLive()
    }
  }

  async #take(): Promise<CopySnapshot> {
    this.#source.close(this)
    this.#queue = []
    this.#queuedBytes = 0
    this.#told = undefined
    this.#isBehind = false
    return this.#source.open(this)
  }

  stop(): void {
    this.#isEnded = true
    this.#cancelMark?.()
    this.#source.close(this)
    this.#wake()
  }

  // ---- from the files

  async #catchUp(snapshot: CopySnapshot, isFirst: boolean): Promise<void> {
    this.#channel.send(frame(KIND.manifest, encodeManifest(snapshot.manifest)))
    for (const { segment, offset } of this.#segmentsFrom(snapshot)) {
      if (this.#channel.isClosed || this.#isEnded) return
      try {
        await this.#sendSegment(segment, offset, segment.id === snapshot.mark.segmentId)
      } catch (error) {
        // It was removed meanwhile, by a truncation: the next picture is another one.
        if (!isMissing(error)) throw error
        this.#isBehind = true
        return
      }
    }
    if (isFirst) await this.#sendCheckpoints()
    this.#channel.send(frame(KIND.manifest, encodeManifest(snapshot.manifest)))
    this.#channel.send(frame(KIND.mark, encodeWatermark(snapshot.mark)))
  }

  #segmentsFrom({ segments }: CopySnapshot): { segment: Segment; offset: number }[] {
    const { segmentId, offset } = this.#sent!
    const at = segments.findIndex(({ id }) => id === segmentId)
    const before = at === -1 ? segments.findIndex(({ header }) => header.predecessor?.id === segmentId) : at
    if (before === -1) throw new Gap(`segment ${segmentId} is no part of the log any more`)
    const isCut = at !== -1 && offset > segments[at]!.end.offset
    const first = isCut ? at + 1 : before
    return segments.slice(first).map((segment, i) => ({ segment, offset: i === 0 && first === at ? offset : 0 }))
  }

  /** `offset` 0: the copy has nothing of it. */
  async #sendSegment(segment: Segment, offset: number, isActive: boolean): Promise<void> {
    const { fs, replicas } = this.#source
    const { id, header, contentStart, end } = segment
    const file = await fs.open(segment.path, 'read')
    try {
      if (offset < contentStart) {
        const bytes = Buffer.allocUnsafe(contentStart)
        await readFully(file, bytes, contentStart, 0)
        this.#channel.send(segmentFrame(replicas.generation, header, bytes))
      }
      let at = Math.max(offset, contentStart)
      this.#sent = { segmentId: id, offset: at }
      while (at < end.offset && !this.#channel.isClosed && !this.#isEnded) {
        const length = Math.min(DATA_MAX_BYTES, end.offset - at)
        const bytes = Buffer.allocUnsafe(length)
        if ((await readFully(file, bytes, length, at)) < length)
          throw new Error(`${segment.path} ends before ${end.offset}`)
        await this.#channel.drained()
        const lastIndex = at + length === end.offset ? segment.lastIndex : 0
        const place = { generation: replicas.generation, isSettled: !isActive, segmentId: id, offset: at, lastIndex }
        this.#channel.send(dataFrame(place, bytes))
        at += length
        this.#sent = { segmentId: id, offset: at }
      }
    } finally {
      await file.close()
    }
  }

  async #sendCheckpoints(): Promise<void> {
    const { fs, directory } = this.#source
    const own = `${directory}/${CONSUMERS_NAME}`
    for (const name of await listConsumers(fs, own)) {
      const stored = readCheckpoint(fs, `${own}/${name}`)
      if (stored.kind === 'ok') this.#channel.send(jsonFrame(KIND.checkpoint, { name, stored }))
    }
  }

  // ---- as it happens

  /** Sends what has waited; from then on everything is sent in the call that tells of it. Resolves when the copy falls behind. */
  async #goLive(): Promise<void> {
    await this.#channel.drained()
    if (this.#isBehind || this.#isEnded || this.#channel.isClosed) return
    for (const waiting of this.#queue ?? []) this.#channel.send(waiting)
    this.#queue = undefined
    this.#queuedBytes = 0
    this.#sent = this.#told ?? this.#sent
    this.#channel.send(liveFrame(this.#source.replicas.generation))
    this.#sendMark()
    this.#onLive()
    await new Promise<void>(resolve => {
      this.#onBehind = resolve
      if (this.#isEnded || this.#channel.isClosed) resolve()
    })
    await this.#channel.drained()
  }

  #onBehind: (() => void) | undefined

  #wake(): void {
    this.#onBehind?.()
    this.#onBehind = undefined
  }

  /** The connection is gone. */
  closed(): void {
    this.stop()
  }

  #tell(bytes: Buffer): void {
    if (this.#isBehind) return
    if (this.#queue !== undefined) {
      this.#queue.push(bytes)
      this.#queuedBytes += bytes.length
    } else {
      const mark = this.#takeMark()
      if (mark === undefined) this.#channel.send(bytes)
      else this.#channel.send(bytes, mark)
    }
    if (this.pendingBytes > this.#maxPendingBytes) this.#fallBehind()
  }

  #fallBehind(): void {
    this.#isBehind = true
    this.#queue = []
    this.#queuedBytes = 0
    this.#wake()
  }

  writing(
    segmentId: number,
    offset: number,
    { runs, lastIndex }: { runs: readonly ByteRun[]; lastIndex: number },
  ): void {
    const { generation } = this.#source.replicas
    const pieces = runs.map(({ memory, start, end }) => memory.bytes.subarray(start, end))
    const bytes = pieces.reduce((sum, piece) => sum + piece.length, 0)
    if (bytes <= DATA_MAX_BYTES) {
      this.#tell(dataFrame({ generation, isSettled: false, segmentId, offset, lastIndex }, ...pieces))
    } else this.#tellInParts(Buffer.concat(pieces), { generation, isSettled: false, segmentId, offset, lastIndex })
    this.#reach({ segmentId, offset: offset + bytes })
  }

  #reach(place: Place): void {
    if (this.#isBehind) return
    this.#told = place
    if (this.#queue === undefined) this.#sent = place
  }

  #tellInParts(all: Buffer, place: Parameters<typeof dataFrame>[0]): void {
    for (let at = 0; at < all.length; at += DATA_MAX_BYTES) {
      const part = all.subarray(at, at + DATA_MAX_BYTES)
      const isLast = at + part.length === all.length
      this.#tell(dataFrame({ ...place, offset: place.offset + at, lastIndex: isLast ? place.lastIndex : 0 }, part))
    }
  }

  published(header: SegmentHeader): void {
    const bytes = this.#source.format.encodeHeader(header)
    this.#tell(segmentFrame(this.#source.replicas.generation, header, bytes))
    this.#reach({ segmentId: header.id, offset: bytes.length })
  }

  noted(manifest: Manifest): void {
    this.#tell(frame(KIND.manifest, encodeManifest(manifest)))
  }

  checkpoint(name: string, stored: { logId: string; position: Position } | undefined): void {
    this.#tell(jsonFrame(KIND.checkpoint, stored === undefined ? { name } : { name, stored }))
  }

  durable(mark: DurableWatermark): void {
    this.#markDue = mark
    if (this.#queue !== undefined) return
    this.#cancelMark ??= this.#source.clock.setTimer(() => this.#sendMark(), MARK_DELAY_MS)
  }

  #sendMark(): void {
    const mark = this.#takeMark()
    if (mark !== undefined) this.#channel.send(mark)
  }

  /** The mark that is due, as a message. */
  #takeMark(): Buffer | undefined {
    this.#cancelMark?.()
    this.#cancelMark = undefined
    const mark = this.#markDue
    this.#markDue = undefined
    return mark && frame(KIND.mark, encodeWatermark(mark))
  }

  ended(_error: WalError | undefined): void {
    // What was committed on the way out was told before; the last mark goes with it.
    this.#sendMark()
  }
}
