import { text } from '../../src/codec/encodings/encoding.js'
import type { Log } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import type { Encoding } from '../../src/common/types/entries.js'
import { type MemoryWalOptions, openMemoryWal } from '../../src/extensions/testing/index.js'

/** Opens a log on a simulated disk and exposes its backend, for tests of the layers between `Wal` and the backend. */
export async function openFileLog<T, In>(options: MemoryWalOptions & { encoding: Encoding<In, T> }) {
  const wal = await openMemoryWal({ segmentMaxBytes: 1 << 16, ...options })
  return {
    wal,
    log: internalsOf(wal)!.log as unknown as Log<T, In>,
    setDisk: wal.setDisk,
    resume: () => wal.resume(),
    truncateAfter: (index: number) => wal.truncateAfter(index),
    truncateBefore: (index: number) => wal.truncateBefore(index, { keepHeld: false }),
    close: () => wal.close(),
  }
}

/** Opens a text log and tracks the cursors and listeners that are open on its backend, to detect leaks. */
export async function openTrackedLog(options: MemoryWalOptions = {}) {
  const { wal, log } = await openFileLog({ ...options, encoding: text() })
  const cursors = new Set<{ reads: number }>()
  const openCursor = log.cursor.bind(log)
  log.cursor = cursorOptions => {
    const cursor = openCursor(cursorOptions)
    const [next, close] = [cursor.next.bind(cursor), cursor.close.bind(cursor)]
    const usage = { reads: 0 }
    cursors.add(usage)
    cursor.next = (...args) => {
      usage.reads++
      return next(...args)
    }
    cursor.close = () => {
      cursors.delete(usage)
      close()
    }
    return cursor
  }

  const listeners = new Set<unknown>()
  const track =
    <Listener>(subscribe: (listener: Listener) => () => void) =>
    (listener: Listener) => {
      const unsubscribe = subscribe(listener)
      listeners.add(listener)
      return () => {
        listeners.delete(listener)
        unsubscribe()
      }
    }
  log.onEnd = track(log.onEnd.bind(log))
  log.onTailTruncation = track(log.onTailTruncation.bind(log))
  return { wal, log, cursors, listeners }
}
