import type { Chunk, Entry, RunOptions } from '../core/types.js'
import { show, wrongType } from '../core/validate.js'

/** An entry on its way, or a range of which nothing is to be done. */
interface Slot<T> {
  /** Until it is processed. */
  entry: Entry<T> | undefined
  firstIndex: number
  lastIndex: number
}

type Key = string | number

export interface KeyedExecutorConfig<T> {
  /** How many entries may be with the handler at a time. */
  concurrency: number
  /** Entries of one key go one after the other; without it each entry goes by itself. */
  key: RunOptions<T>['key']
  /** Processes one entry; false when the run was stopped before that was done. */
  process: (entry: Entry<T>, piece: Chunk<T>) => Promise<boolean>
  /** Everything up to here is processed. */
  passed: (lastIndex: number) => void
  /** An entry has failed for good: further ones need not be waited for. */
  failed: () => void
}

/** More than this many entries that are not processed are never held, but for the rest of a chunk. */
const MAX_HELD = 1024

/**
 * Several entries with the handler at once, in order per key. What counts as processed ends below the lowest entry that is not, so
 * whatever is above it comes again after a crash.
 */
export class KeyedExecutor<T> {
  readonly #config: KeyedExecutorConfig<T>
  /** By index: from the lowest entry that is not processed on. */
  readonly #slots: Slot<T>[] = []
  /** Entries that wait behind one of their key, by key; a key is there as long as one of it is with the handler. */
  readonly #queues = new Map<Key, Slot<T>[]>()
  /** What could start if there were room. */
  readonly #ready: { slot: Slot<T>; key: Key | undefined }[] = []
  #held = 0
  #working = 0
  #failure: { readonly error: unknown } | undefined
  #isStopped = false
  #wake: () => void = () => undefined

  constructor(config: KeyedExecutorConfig<T>) {
    this.#config = config
  }

  /** Takes a chunk; resolves once there is room for the next. Rejects with what an entry failed with for good. */
  async add(chunk: Chunk<T>): Promise<void> {
    try {
      this.#take(chunk)
    } catch (error) {
      // Of `key`, or of a position that cannot be stored: what waits here for its turn will get none.
      this.#fail(error)
    }
    const most = Math.max(MAX_HELD, 4 * this.#config.concurrency)
    while (!this.#isOver && (this.#held > most || this.#ready.length > 0)) await this.#change()
    if (this.#failure) throw this.#failure.error
  }

  #take(chunk: Chunk<T>): void {
    let next = chunk.firstIndex
    for (const entry of chunk) {
      const slot = { entry, firstIndex: next, lastIndex: entry.index }
      next = entry.index + 1
      this.#slots.push(slot)
      this.#held++
      this.#enqueue(slot, entry)
    }
    // What the filter dropped behind the last entry.
    if (next <= chunk.lastIndex) this.#slots.push({ entry: undefined, firstIndex: next, lastIndex: chunk.lastIndex })
    this.#pass()
    this.#start()
  }

  /** Resolves once nothing is with the handler any more. */
  async drained(): Promise<void> {
    while (this.#working > 0 || (!this.#isOver && this.#ready.length > 0)) await this.#change()
    if (this.#failure) throw this.#failure.error
  }

  /** Starts no more. */
  stop(): void {
    this.#isStopped = true
    this.#wake()
  }

  #fail(error: unknown): void {
    this.#failure ??= { error }
    this.#config.failed()
  }

  get #isOver(): boolean {
    return this.#isStopped || this.#failure !== undefined
  }

  #enqueue(slot: Slot<T>, entry: Entry<T>): void {
    const key = this.#keyOf(entry)
    const queue = key === undefined ? undefined : this.#queues.get(key)
    if (queue !== undefined) {
      queue.push(slot)
      return
    }
    if (key !== undefined) this.#queues.set(key, [])
    this.#ready.push({ slot, key })
  }

  /**
   * Programs without types may give a number, or nothing for an entry that belongs to no other. An object, or a promise, would be another
   * key each time, and the order would be gone without a word.
   */
  #keyOf(entry: Entry<T>): Key | undefined {
    const key: unknown = this.#config.key?.(entry)
    if (key === undefined || typeof key === 'string' || typeof key === 'number') return key
    throw wrongType(`Option 'key' of run() must give a string, got ${show(key)} for entry ${entry.index}`)
  }

  #start(): void {
    while (!this.#isOver && this.#working < this.#config.concurrency) {
      const next = this.#ready.shift()
      if (next === undefined) return
      this.#working++
      this.#work(next.slot, next.key)
    }
  }

  #work(slot: Slot<T>, key: Key | undefined): void {
    const { firstIndex, lastIndex } = slot
    const entry = slot.entry!
    const piece = Object.assign([entry], { firstIndex, lastIndex }) as unknown as Chunk<T>
    this.#config
      .process(entry, piece)
      .then(isDone => {
        if (isDone) this.#finish(slot, key)
      })
      .catch(error => this.#fail(error))
      .finally(() => {
        this.#working--
        this.#start()
        this.#wake()
      })
  }

  #finish(slot: Slot<T>, key: Key | undefined): void {
    slot.entry = undefined
    this.#held--
    if (key !== undefined) this.#next(key)
    this.#pass()
  }

  #next(key: Key): void {
    const next = this.#queues.get(key)?.shift()
    if (next === undefined) this.#queues.delete(key)
    else this.#ready.push({ slot: next, key })
  }

  #pass(): void {
    let passed: number | undefined
    let count = 0
    while (count < this.#slots.length && this.#slots[count]?.entry === undefined)
      passed = this.#slots[count++]?.lastIndex
    if (passed === undefined) return
    this.#slots.splice(0, count)
    this.#config.passed(passed)
  }

  #change(): Promise<void> {
    return new Promise(resolve => {
      this.#wake = resolve
    })
  }
}
