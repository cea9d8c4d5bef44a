import { SimulatedFileSystem, type SimulatedOperation } from '../../../../src/extensions/testing/index.js'
import { Random } from '../../../helpers/random.js'
import { after, clock, never, productTimers, sleep } from '../time.js'
import { replaceFeedScheduler } from './feeds.js'

const SECTOR_BYTES = 512
const HEADER_BYTES = 4096

export interface Place {
  path: string
  /** At most half of the file, which may be compressed. */
  bytesBeforeEnd: number
}

const positionIn = ({ length }: Buffer, { bytesBeforeEnd }: Place) => Math.max(length - bytesBeforeEnd, length >> 1)

/** A failed fsync of a segment or the manifest fails the log. That of another file rejects only the call that needed it. */
export const isSyncFailure = (error: unknown) => ['WAL_FAILED', 'WAL_IO'].includes(Object(error).code)

/** A simulated file system that can be slow, full or damaged, and that counts its work. */
export class Disk {
  /** Replaced by each crash. */
  fileSystem: SimulatedFileSystem
  operations = 0
  segmentBytesRead = 0
  /** When the latest shortage of space ends or has ended. */
  fullUntil = -Infinity
  firstFullAt = Infinity
  segmentUnlinkedAt = -Infinity
  /** Called just before a file is deleted. */
  onUnlink: ((path: string) => void) | undefined
  readonly #latencyMs: number
  readonly #random: Random
  #badSectors: { path: string; position: number; until: number }[] = []

  constructor(seed: number, latencyMs: number) {
    this.#latencyMs = latencyMs
    this.#random = new Random(seed)
    this.fileSystem = this.#mount(new SimulatedFileSystem({ seed }))
  }

  /** Ends the process, by power loss or by SIGKILL. The seed decides which unfinished writes survive. */
  crash(how: 'crash' | 'kill', seed: number): void {
    const previous = this.fileSystem
    this.fileSystem = this.#mount(previous[how]({ seed }))
    previous.slow = never
    for (const timer of productTimers()) timer.cancel()
    replaceFeedScheduler()
  }

  /** Moves to another machine. Call it after `crash()`. */
  replace(fileSystem: SimulatedFileSystem): void {
    this.fileSystem = this.#mount(fileSystem)
  }

  fill(freeBytes: number, until: number): void {
    this.firstFullAt = Math.min(this.firstFullAt, clock.now)
    this.fullUntil = Math.max(this.fullUntil, until)
    this.fileSystem.capacityBytes = this.fileSystem.usedBytes + freeBytes
    after(until - clock.now, () => {
      if (this.fullUntil === until) this.fileSystem.capacityBytes = Infinity
    })
  }

  /** Operations on the paths with this prefix do not complete until then. `kind` limits this to one kind. */
  stall(prefix: string, until: number, kind?: SimulatedOperation['kind']): void {
    const { fileSystem } = this
    const { slow } = fileSystem
    fileSystem.slow = operation => {
      const isHit = operation.path.startsWith(prefix) && (kind === undefined || operation.kind === kind)
      return isHit && clock.now < until ? sleep(until - clock.now) : slow?.(operation)
    }
  }

  /** The next fsync of a file that matches fails with EIO, and loses some of what was written. */
  failNextSync(matches: (path: string) => boolean, onFailure: () => void): void {
    let hasFailed = false
    const filter = ({ kind, path, dsync }: SimulatedOperation) => {
      const isHit = !hasFailed && (kind === 'sync' || (kind === 'write' && dsync === true)) && matches(path)
      if (isHit) {
        hasFailed = true
        onFailure()
      }
      return isHit
    }
    this.fileSystem.failNth(1, { filter })
  }

  /** Fails the first fsync under `prefix` during `work`, which may then reject. Resolves with whether there was one. */
  async failSyncDuring(prefix: string, work: () => Promise<unknown>): Promise<boolean> {
    let [isWorking, hasFailed] = [true, false]
    this.failNextSync(
      path => isWorking && path.startsWith(prefix),
      () => (hasFailed = true),
    )
    await work().catch(error => {
      if (!hasFailed || !isSyncFailure(error)) throw error
    })
    isWorking = false
    return hasFailed
  }

  exists(path: string): boolean {
    return this.#contents(path) !== undefined
  }

  isInHeader(place: Place): boolean {
    const contents = this.#contents(place.path)
    return contents !== undefined && positionIn(contents, place) < HEADER_BYTES
  }

  /** Reads of this sector fail with EIO. */
  breakSector(place: Place, until: number): void {
    const contents = this.#contents(place.path)
    if (contents) this.#badSectors.push({ path: place.path, position: positionIn(contents, place), until })
  }

  /** Flips a bit in place. Returns a function that restores the file, unless it has been deleted or rewritten. */
  flipBit(place: Place): () => void {
    const { path } = place
    const original = this.#contents(path)
    if (original === undefined) return () => {}
    const position = positionIn(original, place)
    const damaged = Buffer.from(original)
    damaged[position]! ^= 1 << this.#random.below(8)

    const copyByte = (from: Buffer) => {
      const file = this.fileSystem.openSync(path, 'write')
      file.writeSync!(from, position, 1, position)
      this.fileSystem.syncAll()
      file.closeSync()
    }
    copyByte(damaged)
    return () => {
      const start = Math.max(0, position - 16)
      const around = (bytes: Buffer) => bytes.subarray(start, position + 1)
      if (around(this.#contents(path) ?? original).equals(around(damaged))) copyByte(original)
    }
  }

  #contents(path: string): Buffer | undefined {
    const slash = path.lastIndexOf('/')
    const exists = this.fileSystem.listSync(path.slice(0, slash)).includes(path.slice(slash + 1))
    return exists ? this.fileSystem.contents(path) : undefined
  }

  #mount(fileSystem: SimulatedFileSystem): SimulatedFileSystem {
    if (this.#latencyMs > 0) fileSystem.slow = () => sleep(this.#latencyMs * (0.5 + this.#random.next()))
    // The filter of a fault is the only hook that also sees reads.
    fileSystem.failNth(1, { sticky: true, filter: operation => this.#countAndFail(operation) })
    return fileSystem
  }

  #countAndFail({ kind, path, position = 0, length = 0 }: SimulatedOperation): boolean {
    this.operations++
    if (kind === 'unlink') this.onUnlink?.(path)
    if (kind === 'unlink' && path.endsWith('.wal')) this.segmentUnlinkedAt = clock.now
    if (kind !== 'read') return false
    if (/\/\d{8}/.test(path)) this.segmentBytesRead += length
    return this.#badSectors.some(
      bad =>
        bad.until > clock.now &&
        bad.path === path &&
        position < bad.position + SECTOR_BYTES &&
        position + length > bad.position,
    )
  }
}
