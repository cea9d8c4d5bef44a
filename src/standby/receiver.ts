import type { CheckpointDirectory } from '../consumers/checkpoint-directory.js'
import type { Position } from '../core/backend.js'
import { runAsync, runSync } from '../file-system/io-task.js'
import { BounceTaken } from '../segments/writing/bounce.js'
import { monotonic } from '../util/timers.js'
import type { Channel } from './channel.js'
import { manifestOf, markOf } from './connection.js'
import type { CopyFiles } from './copy-files.js'
import { jsonOf, KIND } from './frame.js'
import { ackFrame, DATA_MAX_BYTES, type DataMessage, readData, readSegment } from './messages.js'

/** What may wait to be written before the server is asked to wait. */
const MAX_WAITING_BYTES = 16 << 20
/** What is written in one go. */
const WRITE_MAX_BYTES = 4 * DATA_MAX_BYTES

/**
 * A live copy writes by calls that block what is not longer than this: the way to another thread and back takes as long as a quick disk
 * does, and somebody waits for the acknowledgement.
 */
const BLOCKING_MAX_BYTES = 256 << 10
/**
 * After a call that took longer there is none for so many times as long: this process has other things to do. One that was long by chance
 * costs little then, and a disk that is slow blocks for a tenth of the time at most.
 */
const BLOCKING_MAX_MS = 2
const REST_AFTER_LONG = 10

export interface ReceiverParts {
  channel: Channel
  generation: number
  /** Where what is received goes: the log itself, or a new base. */
  files: CopyFiles
  /** They are a base, beside the log that it will replace. */
  isBase: boolean
  checkpoints: CheckpointDirectory
  /** All there was has come; resolves with where what follows goes. */
  onLive: () => Promise<CopyFiles>
  /** Nothing is written before. */
  ready: Promise<void>
  /** Something was. */
  onWritten: () => void
  onError: (error: unknown) => void
}

interface Message {
  kind: number
  body: Buffer
}

/**
 * Writes what a server sends, in its order, in as few writes and syncs as that takes: whatever came while one was under way goes with the
 * next. What is durable is acknowledged, and nothing else is.
 */
export class Receiver {
  readonly #config: ReceiverParts
  #files: CopyFiles
  #generation: number
  #waiting: Message[] = []
  #waitingBytes = 0
  #running: Promise<void> | undefined
  #isStopped = false
  /** What comes now is for the next connection: a writer that never pauses would keep this one from its end. */
  #isEnding = false
  #isLive = false
  /** Until then nothing is written by calls that block. */
  #blocksFrom = 0
  #acked = { generation: -1, index: -1 }
  readonly #checkpoints = new Map<string, unknown>()

  constructor(parts: ReceiverParts) {
    this.#config = parts
    this.#files = parts.files
    this.#generation = parts.generation
  }

  push(kind: number, body: Buffer): void {
    if (this.#isStopped || this.#isEnding || kind === KIND.ping) return
    this.#waiting.push({ kind, body })
    this.#waitingBytes += body.length
    if (this.#waitingBytes > MAX_WAITING_BYTES) this.#config.channel.pause()
    this.#running ??= this.#run()
  }

  /** Nothing more is taken; what was is written, unless something else is wrong. Never rejects. */
  async stop(): Promise<void> {
    this.#isEnding = true
    await this.#running
    this.#isStopped = true
  }

  async #run(): Promise<void> {
    try {
      await this.#config.ready
      while (this.#waiting.length > 0 && !this.#isStopped) await this.#step()
    } catch (error) {
      this.#isStopped = true
      this.#waiting = []
      this.#config.onError(error)
    } finally {
      this.#running = undefined
    }
  }

  /** All that has come is written; then it is made durable, and acknowledged. */
  async #step(): Promise<void> {
    const messages = this.#waiting
    this.#waiting = []
    const isPaused = this.#waitingBytes > MAX_WAITING_BYTES
    this.#waitingBytes = 0
    if (isPaused) this.#config.channel.resume()
    for (let at = 0; at < messages.length; ) {
      const run = dataRun(messages, at)
      if (run.length > 0) {
        this.#generation = run.at(-1)!.generation
        if (!this.#isWrittenNow(run)) await runAsync(this.#files.data(run))
        at += run.length
      } else await this.#take(messages[at++]!)
    }
    await this.#files.sync()
    if (this.#isLive) await this.#storeCheckpoints()
    this.#acknowledge()
    this.#config.onWritten()
  }

  /** Writes it in this turn of the event loop, where that is quick. */
  #isWrittenNow(run: readonly DataMessage[]): boolean {
    const bytes = run.reduce((sum, message) => sum + message.bytes.length, 0)
    const before = monotonic()
    if (!this.#isLive || before < this.#blocksFrom || bytes > BLOCKING_MAX_BYTES || !this.#files.canBlock(run[0]!))
      return false
    try {
      runSync(this.#files.data(run))
      runSync(this.#files.syncing())
    } catch (error) {
      if (error instanceof BounceTaken) return false
      throw error
    }
    const after = monotonic()
    const durationMs = after - before
    if (durationMs > BLOCKING_MAX_MS) this.#blocksFrom = after + REST_AFTER_LONG * durationMs
    return true
  }

  #acknowledge(): void {
    const index = this.#files.durableIndex
    const { generation } = this.#acked
    // A base counts once it has taken its place.
    if (this.#config.isBase && !this.#isLive) return
    if (generation === this.#generation && index === this.#acked.index) return
    this.#acked = { generation: this.#generation, index }
    this.#config.channel.send(ackFrame(this.#generation, index))
  }

  async #take({ kind, body }: Message): Promise<void> {
    if (kind === KIND.segment) {
      const message = readSegment(body)
      this.#generation = message.generation
      await this.#files.segment(message)
    } else if (kind === KIND.manifest) await this.#files.manifest(manifestOf(body))
    else if (kind === KIND.mark) this.#files.mark(markOf(body))
    else if (kind === KIND.checkpoint) this.#note(body)
    else if (kind === KIND.live) await this.#goLive(body)
  }

  async #goLive(body: Buffer): Promise<void> {
    this.#generation = body.readUInt32LE(0)
    await this.#files.settle()
    this.#files = await this.#config.onLive()
    this.#isLive = true
  }

  #note(body: Buffer): void {
    const { name, stored } = jsonOf(body) ?? {}
    if (typeof name === 'string') this.#checkpoints.set(name, stored)
  }

  /** Behind a sync: a position is never ahead of the entries. */
  async #storeCheckpoints(): Promise<void> {
    const { checkpoints } = this.#config
    for (const [name, stored] of this.#checkpoints) {
      this.#checkpoints.delete(name)
      if (stored === undefined) await checkpoints.remove(name)
      else await checkpoints.store(name, stored as { logId: string; position: Position }, { replace: true })
    }
  }
}

/** The messages from `at` on that carry bytes which go on from each other. */
function dataRun(messages: readonly Message[], at: number): DataMessage[] {
  const run: DataMessage[] = []
  let bytes = 0
  for (let i = at; i < messages.length && messages[i]!.kind === KIND.data && bytes < WRITE_MAX_BYTES; i++) {
    const message = readData(messages[i]!.body)
    const before = run.at(-1)
    const goesOn =
      before === undefined ||
      (message.segmentId === before.segmentId && message.offset === before.offset + before.bytes.length)
    if (!goesOn || (before !== undefined && before.isSettled !== message.isSettled)) break
    run.push(message)
    bytes += message.bytes.length
  }
  return run
}
