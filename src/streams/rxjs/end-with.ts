import type { Subscriber } from 'rxjs'

/** Completes or errors the subscriber when `work` settles. */
export function endWith(work: Promise<void>, subscriber: Subscriber<unknown>): void {
  work.then(
    () => subscriber.complete(),
    error => subscriber.error(error),
  )
}
