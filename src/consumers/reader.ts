import type { CursorOptions, LogCursor } from '../core/backend.js'
import type { Chunk } from '../core/types.js'
import { whileAwaited } from '../util/keep-alive.js'
import type { StoreTerms } from './checkpoint.js'
import type { ActiveReader, ConsumerState, Start } from './state.js'

export interface ConsumerReaderConfig<T> {
  state: ConsumerState<T>
  /** Where it begins without a checkpoint. */
  start: Start
  cursor: Omit<CursorOptions<T>, 'from' | 'live'>
  terms: StoreTerms
  /** Whether waiting for entries to come keeps the process alive. */
  ref: boolean
  /** Told of every range read, also where the filter left nothing of it, before the chunk is handed out. */
  onRead: (chunk: Chunk<T>) => void
  /** Told when the position is set anew: what was handed out before is given up. */
  onInterrupt?: () => void
}

/** Reads a consumer's entries from its position on. Active under its name from the first read to its end. */
export class ConsumerReader<T> implements ActiveReader {
  readonly #config: ConsumerReaderConfig<T>
  #cursor: LogCursor<T> | undefined
  /** The `seek` its cursor was opened after. */
  #generation = -1
  #closed = false
  #reason: unknown
  #began = false
  #isRefused = false

  constructor(config: ConsumerReaderConfig<T>) {
    this.#config = config
  }

  /** The `seek` that what is being read was read after. */
  get generation(): number {
    return this.#generation
  }

  /** Somebody else reads under the name: what comes of this reader says nothing about the consumer. */
  get isRefused(): boolean {
    return this.#isRefused
  }

  /** The next chunk with entries in it; undefined at a clean end. Not to be called again before it has settled. */
  async next(): Promise<Chunk<T> | undefined> {
    try {
      const chunk = await this.#read()
      if (chunk === undefined) this.release()
      return chunk
    } catch (error) {
      this.release()
      throw error
    }
  }

  /**
   * Reads no more: a pending `next()` resolves undefined, or rejects with `reason` when one is given. The name is not free yet, what
   * was handed out may still be worked on.
   */
  close(reason?: unknown): void {
    if (this.#closed) return
    this.#closed = true
    this.#reason = reason
    this.#cursor?.close()
  }

  /** Reads no more and frees the name. */
  release(): void {
    this.close()
    this.#config.state.deactivate(this)
  }

  interrupt(): void {
    this.#cursor?.close()
    this.#config.onInterrupt?.()
  }

  get isClosed(): boolean {
    return this.#closed
  }

  /** The position was set anew since the last chunk was read. */
  get isStale(): boolean {
    return this.#config.state.generation !== this.#generation
  }

  async #read(): Promise<Chunk<T> | undefined> {
    const { state, onRead, terms, ref } = this.#config
    for (;;) {
      if (this.#closed) return this.#end()
      this.#isRefused = true
      state.activate(this)
      this.#isRefused = false
      const cursor = await this.#cursorNow()
      const chunk = this.#closed ? undefined : await whileAwaited(cursor.next(), ref)
      if (this.#closed) return this.#end()
      // Sought meanwhile: what was read is given up.
      if (this.isStale) continue
      if (chunk === undefined) return undefined
      if (!this.#began) state.began(chunk.firstIndex, terms)
      this.#began = true
      onRead(chunk)
      if (chunk.length > 0) return chunk
    }
  }

  async #cursorNow(): Promise<LogCursor<T>> {
    const { state, start, cursor, terms } = this.#config
    while (this.#cursor === undefined || this.isStale) {
      this.#cursor?.close()
      this.#generation = state.generation
      this.#began = false
      this.#cursor = await state.openCursor(start, { ...cursor, live: true }, terms)
    }
    return this.#cursor
  }

  #end(): undefined {
    if (this.#reason !== undefined) throw this.#reason
  }
}
