import { clearInterval as clear, setInterval as every } from './timers.js'

/** Never of any consequence but that it is there. */
const LONG_MS = 2 ** 31 - 1

let timer: NodeJS.Timeout | undefined
let holders = 0

/** Keeps the process alive until `letGo()`: for somebody who awaits what only another process, or the user, can bring about. */
export function holdProcess(): void {
  if (++holders === 1) timer = every(() => undefined, LONG_MS)
}

/**
 * Once for each `holdProcess()`. Nothing stays behind: where tests load the package anew for each file, a timer would keep every copy in
 * memory, and in jest all that the file has loaded.
 */
export function releaseProcess(): void {
  if (--holders === 0) clear(timer)
}

/** Promises that many share are held once. */
const held = new WeakSet<Promise<unknown>>()

/** Keeps the process alive while `promise` is pending, unless `ref` is false. Gives the same promise. */
export function whileAwaited<T>(promise: Promise<T>, ref = true): Promise<T> {
  if (!ref || held.has(promise)) return promise
  held.add(promise)
  holdProcess()
  promise.then(releaseProcess, releaseProcess)
  return promise
}
