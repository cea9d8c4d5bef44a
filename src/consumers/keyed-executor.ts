import type { Position } from '../core/backend.js'

/**
 * The result of one attempt to process an entry. An abandoned entry stays unprocessed and is redelivered later.
 * `backoff` resolves to true when the next attempt is due, or to false if the entry is abandoned in the meantime.
 */
export type Outcome = 'done' | 'abandoned' | { readonly backoff: Promise<boolean> }

export interface Task {
  /** The entry's position. */
  readonly position: Position
  /** Tasks with the same key run one at a time, in order. */
  readonly key: string | number | undefined
  readonly bytes: number
  readonly attempt: () => Promise<Outcome>
}

/** A task's record in the window. It does not reference the entry, so that finished entries can be collected. */
interface Slot {
  readonly index: number
  /** Includes the filtered entries that follow. */
  position: Position
  isDone: boolean
}

type QueuedTask = Task & { readonly slot: Slot }

export interface KeyedExecutorConfig {
  concurrency: number
  /** Called when every entry up to `position` is done. */
  onProgress: (position: Position) => void
  /** Called if an attempt or `onProgress` throws. */
  onError: (error: unknown) => void
}

const WINDOW_ENTRIES = 1024
const MAX_UNFINISHED_BYTES = 64 << 20

/**
 * Runs tasks concurrently, in order per key, and reports the contiguous prefix that is done.
 *
 * The window spans from the oldest unfinished task to the newest task. Bounding it bounds both memory and the number
 * of entries redelivered after a crash. A task in backoff blocks its key but does not count toward `concurrency`.
 */
export class KeyedExecutor {
  readonly #config: KeyedExecutorConfig
  readonly #window: Slot[] = []
  /** For each key with an unfinished task, the tasks that wait for it. */
  readonly #blocked = new Map<Task['key'], QueuedTask[]>()
  readonly #ready: QueuedTask[] = []
  #running = 0
  #unfinishedBytes = 0
  #highestStarted = 0
  /** Tasks after this index are not started. Finite after stop() or drain(). */
  #startLimit = Infinity
  #wake: () => void = () => undefined

  constructor(config: KeyedExecutorConfig) {
    this.#config = config
  }

  /** Waits until another task may be added. Returns false after stop() or drain(). */
  async waitForCapacity(): Promise<boolean> {
    while (this.#startLimit === Infinity && this.#isFull) await this.#nextChange()
    return this.#startLimit === Infinity
  }

  get #isFull(): boolean {
    return (
      this.#ready.length > 0 ||
      this.#window.length >= Math.max(WINDOW_ENTRIES, 4 * this.#config.concurrency) ||
      this.#unfinishedBytes >= MAX_UNFINISHED_BYTES
    )
  }

  add(task: Task): void {
    const { position, key } = task
    const queued = { ...task, slot: { index: position.index, position, isDone: false } }
    this.#window.push(queued.slot)
    this.#unfinishedBytes += task.bytes
    const blocked = this.#blocked.get(key)
    if (blocked !== undefined) {
      blocked.push(queued)
      return
    }
    if (key !== undefined) this.#blocked.set(key, [])
    this.#ready.push(queued)
    this.#dispatch()
  }

  /** Declares that the entries after the last task, up to `position`, need no processing. */
  skipTo(position: Position): void {
    const last = this.#window.at(-1)
    if (last === undefined) this.#config.onProgress(position)
    else last.position = position
  }

  /** Marks an entry as done before its attempt settles. Its key stays blocked until then. */
  acknowledge(index: number): void {
    const slot = this.#window.find(slot => slot.index === index)
    if (slot !== undefined) this.#complete(slot)
  }

  /** Starts no more tasks. */
  stop(): void {
    this.#startLimit = 0
    this.#wake()
  }

  /** Starts only tasks that others have overtaken, so that the checkpoint can cover all finished work. */
  drain(): void {
    this.#startLimit = Math.min(this.#startLimit, this.#highestStarted)
    this.#wake()
  }

  /** Resolves when no attempt is running. Does not wait for tasks in backoff. */
  async idle(): Promise<void> {
    while (this.#running > 0) await this.#nextChange()
  }

  /** Resolves when every task is done, or after stop() or drain(). */
  async finished(): Promise<void> {
    while (this.#startLimit === Infinity && this.#window.length > 0) await this.#nextChange()
  }

  #dispatch(): void {
    while (this.#running < this.#config.concurrency && this.#ready.length > 0) {
      const task = this.#ready.shift()!
      if (task.slot.index <= this.#startLimit) void this.#run(task)
    }
    this.#wake()
  }

  async #run(task: QueuedTask): Promise<void> {
    this.#running++
    this.#highestStarted = Math.max(this.#highestStarted, task.slot.index)
    try {
      const outcome = await task.attempt()
      if (outcome === 'done') this.#finish(task)
      else if (outcome !== 'abandoned') void this.#retry(task, outcome.backoff)
    } catch (error) {
      this.stop()
      this.#config.onError(error)
    }
    this.#running--
    this.#dispatch()
  }

  async #retry(task: QueuedTask, backoff: Promise<boolean>): Promise<void> {
    if (!(await backoff)) return
    this.#ready.push(task)
    this.#dispatch()
  }

  #finish({ key, bytes, slot }: QueuedTask): void {
    this.#unfinishedBytes -= bytes
    const next = this.#blocked.get(key)?.shift()
    if (next === undefined) this.#blocked.delete(key)
    else this.#ready.push(next)
    this.#complete(slot)
  }

  #complete(slot: Slot): void {
    slot.isDone = true
    let position: Position | undefined
    while (this.#window[0]?.isDone) position = this.#window.shift()!.position
    if (position !== undefined) this.#config.onProgress(position)
  }

  /** Supports one waiter: the run's read loop. */
  #nextChange(): Promise<void> {
    return new Promise(resolve => {
      this.#wake = resolve
    })
  }
}
