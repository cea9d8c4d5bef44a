import { internalsOf } from '../../src/common/internals.js'
import { deferred } from '../../src/util/waiters.js'

/** Makes the cursors that are opened from now on wait until the returned function is called. */
export function delayReads(wal: object): () => void {
  const { log } = internalsOf(wal)!
  const { promise, resolve } = deferred<void>()
  const open = log.cursor.bind(log)
  log.cursor = options => {
    const cursor = open(options)
    const next = cursor.next.bind(cursor)
    cursor.next = room => promise.then(() => next(room))
    return cursor
  }
  return resolve
}
