import { RUNNING } from '../../checkpoints/marks.js'
import type { MarkStore } from '../../common/backend/checkpoint-store.js'
import { settled } from '../../util/promises.js'

/** Lets the log remember a consumer that has run, but has no checkpoint yet. See checkpoints/marks.ts. */
export class RunMark {
  readonly #store: MarkStore
  readonly #mark: string
  readonly #onError: (error: unknown) => void
  /** Whether this process has set the mark. Its write may be pending, or have failed. */
  #isOwn = false
  /** Never rejects. */
  #queue: Promise<unknown> = Promise.resolve()

  constructor(store: MarkStore, name: string, onError: (error: unknown) => void) {
    this.#store = store
    this.#mark = RUNNING + name
    this.#onError = onError
  }

  get isSet(): boolean {
    return this.#isOwn || this.#store.has(this.#mark)
  }

  get settled(): Promise<unknown> {
    return this.#queue
  }

  /** The reader does not wait for the write, because it has a hold in memory. */
  set(): void {
    this.#isOwn ||= !this.isSet
    void this.flush()
  }

  /** Waits for the writes, and repeats one that has failed. Never rejects. */
  flush(): Promise<unknown> {
    this.#queue = this.#queue
      .then(() => (this.#isOwn && !this.#store.has(this.#mark) ? this.#store.add(this.#mark) : undefined))
      .catch(this.#onError)
    return this.#queue
  }

  /** Undoes set(). The mark of an earlier process stays, because a backlog may have collected since. */
  async withdraw(): Promise<void> {
    if (this.#isOwn) await this.remove().catch(this.#onError)
  }

  remove(): Promise<void> {
    const wasSet = this.isSet
    this.#isOwn = false
    const removed = this.#queue.then(() => (wasSet ? this.#store.remove(this.#mark) : undefined))
    this.#queue = settled(removed)
    return removed
  }
}
