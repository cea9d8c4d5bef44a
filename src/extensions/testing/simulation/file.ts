import type { File, Identity } from '../../../common/backend/file-system.js'
import type { Disk } from './disk.js'
import type { Call, Effect, FileHost } from './effect.js'
import { errnoError, misuseError } from './errors.js'
import type { FileNode } from './file-node.js'
import { PAGE_BYTES } from './pages.js'
import type { Random } from './random.js'

/** The strictest alignment that disks require for the address, length and position of a direct read. */
const DIRECT_ALIGNMENT_BYTES = 4096

export interface OpenFileOptions {
  path: string
  file: FileNode
  writable: boolean
  direct: boolean
  dsync: boolean
}

/** An open file. Operations refer to the file by id, so that they can also be applied to a clone of the disk. */
export class SimulatedFile implements File {
  readonly path: string
  readonly initialSize: number
  readonly #host: FileHost
  readonly #file: FileNode
  readonly #writable: boolean
  readonly #direct: boolean
  readonly #dsync: boolean
  #pending = 0
  #closing: Promise<void> | undefined
  #whenIdle: (() => void) | undefined

  constructor(host: FileHost, options: OpenFileOptions) {
    this.path = options.path
    this.#host = host
    this.#file = options.file
    this.#writable = options.writable
    this.#direct = options.direct
    this.initialSize = this.#file.size
    this.#dsync = options.dsync
    options.file.handles++
  }

  read(buffer: Uint8Array, offset: number, length: number, position: number): Promise<number> {
    return this.#run({ kind: 'read', path: this.path, position, length, direct: this.#direct }, () =>
      this.#readEffect(buffer, offset, length, position),
    )
  }

  readSync(buffer: Uint8Array, offset: number, length: number, position: number): number {
    if (this.#closing) throw this.#error('EBADF', 'read')
    const effect = this.#readEffect(buffer, offset, length, position)
    return this.#host.performSync({ kind: 'read', path: this.path, position, length }, effect)
  }

  write(buffer: Uint8Array, offset: number, length: number, position: number): Promise<number> {
    return this.#run({ kind: 'write', path: this.path, position, length, dsync: this.#dsync }, () =>
      this.#writeEffect(buffer, offset, length, position),
    )
  }

  writev(buffers: readonly Uint8Array[], position: number): Promise<number> {
    const data = Buffer.concat(buffers)
    return this.#run({ kind: 'write', path: this.path, position, length: data.length, dsync: this.#dsync }, () =>
      this.#storeEffect(data, () => Buffer.concat(buffers), position),
    )
  }

  sync(): Promise<void> {
    return this.#run({ kind: 'sync', path: this.path }, () => this.#syncEffect())
  }

  truncate(length: number): Promise<void> {
    return this.#run({ kind: 'truncate', path: this.path, length }, () => this.#truncateEffect(length))
  }

  writeSync(buffer: Uint8Array, offset: number, length: number, position: number): number {
    if (this.#closing) throw this.#error('EBADF', 'write')
    const effect = this.#writeEffect(buffer, offset, length, position)
    return this.#host.performSync({ kind: 'write', path: this.path, position, length, dsync: this.#dsync }, effect)
  }

  identify(): Identity {
    if (this.#closing) throw this.#error('EBADF', 'fstat')
    return this.#host.performSync({ kind: 'stat', path: this.path }, { apply: disk => disk.identityOf(this.#file.id) })
  }

  size(): Promise<number> {
    return this.#run({ kind: 'size', path: this.path }, () => ({ apply: () => this.#file.size }))
  }

  sizeSync(): number {
    if (this.#closing) throw this.#error('EBADF', 'size')
    return this.#host.performSync({ kind: 'size', path: this.path }, { apply: () => this.#file.size })
  }

  close(): Promise<void> {
    return (this.#closing ??= this.#close())
  }

  closeSync(): void {
    if (this.#closing) return
    if (this.#pending > 0) {
      void this.close()
      return
    }
    this.#closing = Promise.resolve()
    this.#file.handles--
  }

  async #close(): Promise<void> {
    if (this.#pending > 0) await new Promise<void>(resolve => (this.#whenIdle = resolve))
    this.#file.handles--
  }

  async #run<T>(call: Call, effect: () => Effect<T>): Promise<T> {
    if (this.#closing) throw this.#error('EBADF', call.kind)
    this.#pending++
    try {
      return await this.#host.perform(call, effect())
    } finally {
      this.#pending--
      if (this.#pending === 0) this.#whenIdle?.()
    }
  }

  #readEffect(buffer: Uint8Array, offset: number, length: number, position: number): Effect<number> {
    this.#assertInBounds('read', buffer, offset, length)
    this.#assertAligned('read', buffer.byteOffset + offset, length, position)
    const read = (count: number) => this.#file.read(buffer, offset, count, position, this.#direct)
    return { apply: () => read(length), short: (_, count) => read(Math.min(count, length)) }
  }

  #writeEffect(buffer: Uint8Array, offset: number, length: number, position: number): Effect<number> {
    this.#assertInBounds('write', buffer, offset, length)
    const source = buffer.subarray(offset, offset + length)
    return this.#storeEffect(new Uint8Array(source), () => source, position)
  }

  /** `data` is a copy of the caller's buffer. `source` returns the original, to detect changes during the write. */
  #storeEffect(data: Uint8Array, source: () => Uint8Array, position: number): Effect<number> {
    if (!this.#writable) throw this.#error('EBADF', 'write')
    const { length } = data
    const write = (disk: Disk, limit: number) => {
      if (Buffer.compare(source(), data) !== 0)
        throw misuseError('the buffer was modified while its write was in flight', this.path)
      return this.#store(disk, data.subarray(0, limit), position)
    }
    const fitting = (disk: Disk) => this.#partThatFits(disk, data, position)
    return {
      apply: disk => write(disk, length),
      short: (disk, limit) => write(disk, Math.min(limit, length)),
      powerLoss: disk => disk.file(this.#file.id)?.write(disk.nextSequence(), fitting(disk), position),
      kill: (disk, random) => {
        // SIGKILL interrupts a write at a page boundary, and can arrive before the sync of O_DSYNC.
        const written = fitting(disk).subarray(0, random.below(length / PAGE_BYTES + 2) * PAGE_BYTES)
        disk.file(this.#file.id)?.write(disk.nextSequence(), written, position)
      },
      fail: (disk, random) => {
        if (this.#dsync) this.#failWriteThrough(disk, fitting(disk), position, random)
      },
      range: { file: this.#file.id, from: position, to: position + length },
    }
  }

  #store(disk: Disk, data: Uint8Array, position: number): number {
    const part = this.#partThatFits(disk, data, position)
    if (part.length === 0 && data.length > 0) throw this.#error('ENOSPC', 'write')
    this.#put(disk, part, position)
    return part.length
  }

  #partThatFits(disk: Disk, data: Uint8Array, position: number): Uint8Array {
    return data.subarray(0, this.#file.bytesThatFit(position, data.length, this.#host.freeBytes(disk)))
  }

  /** An O_DSYNC write can fail after some of it is durable. The rest is either not written or fails in writeback. */
  #failWriteThrough(disk: Disk, data: Uint8Array, position: number, random: Random): void {
    const durable = random.chance(0.5) ? 0 : Math.min(data.length, random.below(data.length / 512 + 2) * 512)
    this.#put(disk, data.subarray(0, durable), position)
    if (random.chance(0.25)) return
    const file = disk.file(this.#file.id)
    file?.write(disk.nextSequence(), data.subarray(durable), position + durable)
    file?.failWriteBack(random)
  }

  #put(disk: Disk, data: Uint8Array, position: number): void {
    const file = disk.file(this.#file.id)
    if (this.#dsync) file?.writeThrough(disk.nextSequence(), data, position)
    else file?.write(disk.nextSequence(), data, position)
  }

  #syncEffect(): Effect<void> {
    const before = this.#host.nextSequence()
    return {
      apply: disk => this.#sync(disk, before),
      powerLoss: () => {},
      fail: (disk, random) => disk.file(this.#file.id)?.failWriteBack(random),
    }
  }

  #sync(disk: Disk, before: number): void {
    const file = disk.file(this.#file.id)
    if (!file) return
    file.sync(before)
    if (!file.unreportedError) return
    file.unreportedError = false
    throw this.#error('EIO', 'fdatasync')
  }

  #truncateEffect(length: number): Effect<void> {
    if (!this.#writable || length < 0) throw this.#error('EINVAL', 'ftruncate')
    return {
      apply: disk => disk.file(this.#file.id)?.truncate(disk.nextSequence(), length),
      range: { file: this.#file.id, from: Math.min(length, this.#file.size), to: Number.POSITIVE_INFINITY },
    }
  }

  #assertInBounds(syscall: string, buffer: Uint8Array, offset: number, length: number): void {
    if (offset >= 0 && length >= 0 && offset + length <= buffer.length) return
    throw new RangeError(`${syscall}: range ${offset} to ${offset + length} exceeds the ${buffer.length}-byte buffer`)
  }

  #assertAligned(syscall: string, ...values: number[]): void {
    if (this.#direct && values.some(value => value % DIRECT_ALIGNMENT_BYTES !== 0)) throw this.#error('EINVAL', syscall)
  }

  #error(code: Parameters<typeof errnoError>[0], syscall: string): Error {
    return errnoError(code, syscall, this.path)
  }
}
