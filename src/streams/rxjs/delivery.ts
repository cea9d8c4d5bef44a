import type { Subscriber } from 'rxjs'
import { sizes } from '../../core/tuning.js'
import { nextTurn } from '../../util/timers.js'

/** Emits to a subscriber and periodically yields to the event loop. */
export class Delivery<T> {
  readonly #subscriber: Subscriber<T>
  #emitted = 0

  constructor(subscriber: Subscriber<T>) {
    this.#subscriber = subscriber
  }

  /** If a promise is returned, await it before emitting the next value. */
  emit(value: T): Promise<void> | undefined {
    this.#subscriber.next(value)
    return this.pause()
  }

  /** Counts a value that was emitted directly. */
  pause(): Promise<void> | undefined {
    return ++this.#emitted % sizes.emitsPerTurn === 0 ? nextTurn() : undefined
  }
}

/** Completes or errors the subscriber when `work` settles. */
export function endWith(work: Promise<void>, subscriber: Subscriber<unknown>): void {
  work.then(
    () => subscriber.complete(),
    error => subscriber.error(error),
  )
}
