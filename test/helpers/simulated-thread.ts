import { constants } from 'node:fs'
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { BigIntOption, BigIntStats, FileCalls, Stats } from '../../src/file-system/calls.js'
import { writerMethods } from '../../src/file-system/node.js'
import type { File, FileSystem, Identity } from '../../src/file-system/types.js'
import { type Reply, type Request, type Thread, ThreadChannel } from '../../src/file-system/writer-thread/channel.js'
import { type BlockingCalls, threadCalls } from '../../src/file-system/writer-thread/thread-calls.js'
import type { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { errnoError } from '../../src/testing/simulation/errors.js'
import { Random } from '../../src/testing/simulation/random.js'

type OpenFiles = Map<number, File | string>

type Arguments = Request['args']

/**
 * Replaces the writer thread. It executes requests in order on a simulated disk and delays each reply by a random
 * number of event loop iterations. The main thread's side of the protocol is the real code.
 */
class SimulatedThread implements Thread {
  readonly memory: Buffer
  readonly handOver: ThreadChannel
  readonly #fs: SimulatedFileSystem
  readonly #random: Random
  readonly #files: OpenFiles
  #work: Promise<unknown> = Promise.resolve()
  #replies: Promise<unknown> = Promise.resolve()
  #isAlive = false

  constructor(fs: SimulatedFileSystem, files: OpenFiles, { seed, memoryBytes }: ThreadOptions) {
    this.#fs = fs
    this.#files = files
    this.#random = new Random(seed)
    this.memory = Buffer.alloc(memoryBytes)
    this.handOver = new ThreadChannel(this)
  }

  keepAlive(yes: boolean): void {
    this.#isAlive = yes
  }

  send(request: Request): void {
    if (!this.#isAlive) throw new Error(`the process is not kept alive during ${request.name}`)
    // Clone the request as postMessage() would, and check that its shared memory is not modified before it executes.
    const sent = structuredClone(request)
    const bytes = sent.name === 'write' ? Buffer.from(this.#shared(sent.args)) : undefined
    const executed = this.#work.then(async (): Promise<Reply> => {
      if (bytes?.equals(this.#shared(sent.args)) === false)
        throw new Error('the buffer of an in-flight write was overwritten')
      return this.#execute(sent)
    })
    this.#work = executed
    this.#replies = this.#replies.then(async () => {
      const reply = await executed
      for (let turns = this.#random.below(4); turns >= 0; turns--) await nextTurn()
      this.handOver.settle(reply)
    })
  }

  /** Blocking calls that the main thread makes itself. */
  get ownCalls(): BlockingCalls {
    return {
      closeSync: () => {
        throw new Error('files opened by the thread must be closed by it')
      },
      fstatSync: ((fd: number, statOptions?: BigIntOption) =>
        statOptions === undefined
          ? { mode: constants.S_IFREG, size: this.#file(fd).sizeSync() }
          : toBigIntStatus(this.#file(fd).identify!())) as FileCalls['fstatSync'],
      readSync: (fd, ...into) => this.#file(fd).readSync(...into),
      writeSync: (fd, ...from) => this.#file(fd).writeSync!(...from),
      writevSync: (fd, ...from) => this.#file(fd).writevSync!(...from),
      fdatasyncSync: fd => this.#file(fd).syncSync!(),
      ftruncateSync: (fd, length) => this.#file(fd).truncateSync!(length),
      lstatSync: path => {
        const [identity] = this.#fs.identifySync([path])
        if (identity === undefined) throw errnoError('ENOENT', 'lstat', path)
        return toBigIntStatus(identity)
      },
      close: () => {
        throw new Error('unexpected close() on the main thread while the writer thread is running')
      },
    } as Partial<BlockingCalls> as BlockingCalls
  }

  /** Waits for pending closes first, as the real thread does. */
  async leave(): Promise<void> {
    await this.handOver.idle()
    if (this.#isAlive || this.#files.size > 0)
      throw new Error('the thread was released with pending calls or open files')
  }

  #shared([, at, length]: Arguments): Buffer {
    return this.memory.subarray(at as number, (at as number) + (length as number))
  }

  async #execute({ name, args }: Request): Promise<Reply> {
    try {
      return { value: await this.#calls[name]!(...(args as never[])) }
    } catch (error) {
      const { message, ...fields } = error as Error
      return { error: { message: (error as Error).message, ...fields } }
    }
  }

  readonly #calls: Record<string, (...args: never[]) => Promise<unknown>> = {
    open: async (path: string, flags: number) => {
      const fd = Math.max(2, ...this.#files.keys()) + 1
      this.#files.set(fd, flags & constants.O_DIRECTORY ? path : await this.#open(path, flags))
      return fd
    },
    close: async (fd: number) => {
      if (typeof this.#files.get(fd) === 'string') this.#files.delete(fd)
      else await this.#take(fd).close()
    },
    fstat: async (fd: number): Promise<Stats> => ({ mode: constants.S_IFREG, size: await this.#file(fd).size() }),
    fchmod: async () => undefined,
    fsync: (fd: number) => this.#fs.syncDirectory(this.#files.get(fd) as string),
    fdatasync: (fd: number) => this.#file(fd).sync(),
    ftruncate: (fd: number, length: number) => this.#file(fd).truncate(length),
    read: (fd: number, at: number, length: number, position: number) =>
      this.#file(fd).read(this.memory, at, length, position),
    write: (fd: number, at: number, length: number, position: number) =>
      this.#file(fd).write(this.memory, at, length, position),
    rename: (from: string, to: string) => this.#fs.rename(from, to),
    unlink: (path: string) => this.#fs.unlink(path),
    link: (existing: string, path: string) => this.#fs.link(existing, path),
    lstat: async (path: string, statOptions?: BigIntOption): Promise<Stats | BigIntStats> => {
      if (statOptions !== undefined) {
        const [identity] = await this.#fs.identify([path])
        if (identity === undefined) throw errnoError('ENOENT', 'lstat', path)
        return toBigIntStatus(identity)
      }
      const found = await this.#fs.stat(path)
      if (found === undefined) throw errnoError('ENOENT', 'lstat', path)
      const kinds = { file: constants.S_IFREG, directory: constants.S_IFDIR, other: constants.S_IFLNK }
      return { mode: kinds[found.kind], size: found.size }
    },
  }

  #open(path: string, flags: number): Promise<File> {
    const mode = flags & constants.O_CREAT ? 'create' : flags & constants.O_RDWR ? 'write' : 'read'
    return this.#fs.open(path, mode, {
      direct: (flags & constants.O_DIRECT) !== 0,
      dsync: (flags & constants.O_DSYNC) !== 0,
    })
  }

  #file(fd: number): File {
    const file = this.#files.get(fd)
    if (file === undefined || typeof file === 'string') throw errnoError('EBADF', 'call', `${fd}`)
    return file
  }

  #take(fd: number): File {
    const file = this.#file(fd)
    this.#files.delete(fd)
    return file
  }
}

function toBigIntStatus({ kind, device, inode, links, size, modifiedNs }: Identity): BigIntStats {
  const kinds = { file: constants.S_IFREG, directory: constants.S_IFDIR, other: constants.S_IFLNK }
  const mode = BigInt(kinds[kind])
  return { mode, size: BigInt(size), dev: device, ino: inode, uid: 0n, gid: 0n, nlink: links, mtimeNs: modifiedNs }
}

interface ThreadOptions {
  /** Seeds the reply delays. */
  seed: number
  /** Size of the shared buffer. A small one forces requests to wait or be split. */
  memoryBytes: number
}

/** Adds simulated writer thread support to `fs`. */
export function withThread(fs: SimulatedFileSystem, options: Partial<ThreadOptions> = {}): FileSystem {
  const writerThread: FileSystem['writerThread'] = async ({ hasSyncThread }) => {
    const files: OpenFiles = new Map()
    const { seed, memoryBytes } = { seed: 0, memoryBytes: 1 << 20, ...options }
    const writer = new SimulatedThread(fs, files, { seed, memoryBytes })
    const syncer = hasSyncThread ? new SimulatedThread(fs, files, { seed: seed + 1, memoryBytes }) : writer
    const written: FileSystem = {
      ...writerMethods(threadCalls(writer.handOver, syncer.handOver, writer.ownCalls, { closesFdsOnExit: false })),
      openSync: path => fs.openSync(path),
      supportsDsync: () => fs.supportsDsync(),
      list: directory => fs.list(directory),
      createDirectory: path => fs.createDirectory(path),
      lock: (path, owner) => fs.lock(path, owner),
    }
    const leave = async () => {
      await writer.leave()
      await syncer.leave()
    }
    return { fs: written, leave }
  }
  return Object.assign(fs, { writerThread })
}
