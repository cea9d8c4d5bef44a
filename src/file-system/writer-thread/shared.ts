import { isMainThread, Worker } from 'node:worker_threads'
import { reasonOf, WalError } from '../../core/errors.js'
import { sizes } from '../../core/tuning.js'
import { type Reply, type Request, type Thread, ThreadChannel } from './channel.js'
import { PROGRAM } from './program.js'

/** Not declared by the ES2023 or Node.js 20 typings. */
declare const WebAssembly: {
  Memory: new (limits: { initial: number; maximum: number; shared: true }) => { readonly buffer: SharedArrayBuffer }
}

/**
 * `trackUnmanagedFds: false` stops Node from closing the logs' files when the worker exits. The empty `execArgv` and
 * `env` keep the application's loaders and hooks out of the thread.
 */
const WORKER_OPTIONS = { eval: true, name: 'walrus-wal writer', trackUnmanagedFds: false, execArgv: [], env: {} }
/** A nested worker inherits `trackUnmanagedFds` from its parent and ignores its own setting. */
export const CLOSES_FDS_ON_EXIT = !isMainThread

/** A reference-counted thread. */
class SharedThread {
  #current: { running: Promise<WriterThread>; users: number } | undefined

  /**
   * Takes a reference, starting the thread if needed. The last `leave` stops it. Rejects with WAL_IO if it cannot
   * start.
   */
  async join(): Promise<{ channel: ThreadChannel; leave: () => Promise<void> }> {
    this.#current ??= { running: WriterThread.start(), users: 0 }
    const joined = this.#current
    joined.users++
    try {
      const thread = await joined.running
      void thread.ended.then(() => this.#forget(joined))
      return { channel: thread.channel, leave: () => this.#leave(joined) }
    } catch (cause) {
      this.#forget(joined)
      const reason = reasonOf(cause)
      const message = `The writer thread cannot be started: ${reason}. Remove the writerThread option.`
      throw new WalError('WAL_IO', message, { cause })
    }
  }

  async #leave(joined: { running: Promise<WriterThread>; users: number }): Promise<void> {
    if (--joined.users > 0) return
    this.#forget(joined)
    await (await joined.running).stop()
  }

  /** Makes the next `join` start a new thread. */
  #forget(joined: object): void {
    if (this.#current === joined) this.#current = undefined
  }
}

const writer = new SharedThread()
const syncer = new SharedThread()

/** Takes a reference to the shared writer thread and, with `hasSyncThread`, to the shared fsync thread. */
export async function joinWriterThread({ hasSyncThread }: { hasSyncThread: boolean }): Promise<{
  writing: ThreadChannel
  syncing: ThreadChannel
  leave: () => Promise<void>
}> {
  const joined = await Promise.allSettled(hasSyncThread ? [writer.join(), syncer.join()] : [writer.join()])
  const threads = joined.flatMap(result => (result.status === 'fulfilled' ? [result.value] : []))
  const leave = async () => {
    await Promise.all(threads.map(thread => thread.leave()))
  }
  const failed = joined.find(result => result.status === 'rejected')
  if (failed !== undefined) {
    await leave()
    throw failed.reason
  }
  return { writing: threads[0]!.channel, syncing: threads.at(-1)!.channel, leave }
}

class WriterThread implements Thread {
  readonly memory: Buffer
  readonly channel: ThreadChannel
  /** Resolves when the thread exits, to its error if there was one. */
  readonly ended: Promise<unknown>
  readonly #worker: Worker

  private constructor(worker: Worker, memory: SharedArrayBuffer) {
    this.#worker = worker
    this.memory = Buffer.from(memory)
    this.channel = new ThreadChannel(this)
    let failure: unknown
    worker.on('error', error => (failure = error))
    this.ended = new Promise(resolve => {
      worker.once('exit', () => {
        this.channel.end(failure)
        resolve(failure)
      })
    })
  }

  static async start(): Promise<WriterThread> {
    const size = { initial: sizes.writerThreadPages, maximum: sizes.writerThreadPages }
    const { buffer } = new WebAssembly.Memory({ ...size, shared: true })
    const worker = new Worker(PROGRAM, { ...WORKER_OPTIONS, workerData: buffer })
    const thread = new WriterThread(worker, buffer)
    const ready = new Promise(resolve => worker.once('message', resolve))
    const reason = await Promise.race([ready.then(() => undefined), thread.ended])
    if (thread.channel.hasEnded) throw reason ?? new Error('it exited during startup')
    worker.on('message', (reply: Reply) => thread.channel.settle(reply))
    worker.unref()
    return thread
  }

  send(request: Request): void {
    this.#worker.postMessage(request)
  }

  keepAlive(enabled: boolean): void {
    if (enabled) this.#worker.ref()
    else this.#worker.unref()
  }

  /** Waits for pending close calls first. Node could otherwise close a descriptor number that has been reused. */
  async stop(): Promise<void> {
    await this.channel.idle()
    await this.#worker.terminate()
  }
}
