import { clearInterval as clear, setInterval as every } from './timers.js'

const LONG_MS = 2 ** 31 - 1

let timer: NodeJS.Timeout | undefined
let holders = 0

/** Keeps the process alive until unrefProcess(). Used for waits that have no pending I/O of their own. */
export function refProcess(): void {
  if (++holders === 1) timer = every(() => undefined, LONG_MS)
}

/**
 * Balances one refProcess(). The timer is cleared rather than unreferenced, because under Jest it would retain the
 * module registry of every test file.
 */
export function unrefProcess(): void {
  if (--holders === 0) clear(timer)
}

/** Avoids attaching handlers repeatedly to a shared promise. */
const held = new WeakSet<Promise<unknown>>()

/** Keeps the process alive while `promise` is pending, unless `ref` is false. Returns the same promise. */
export function keepAliveUntil<T>(promise: Promise<T>, ref = true): Promise<T> {
  if (!ref || held.has(promise)) return promise
  held.add(promise)
  refProcess()
  promise.then(unrefProcess, unrefProcess)
  return promise
}
