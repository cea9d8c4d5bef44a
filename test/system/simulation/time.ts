// Virtual time: one queue of timers, which runs as fast as the CPU allows.
import crypto from 'node:crypto'
import { syncBuiltinESMExports } from 'node:module'
import { performance } from 'node:perf_hooks'
import timers from 'node:timers'
import promises from 'node:timers/promises'
import zlib from 'node:zlib'
import { Random } from '../../helpers/random.js'

export const SECOND = 1000
export const MINUTE = 60 * SECOND
const WALL_CLOCK_START = 1.8e12
/** More timers than this at one instant mean that something loops without waiting. */
const MAX_TIMERS_AT_ONCE = 50_000
const MAX_TIMERS = 1_000_000

export const real = { setImmediate: timers.setImmediate, now: Date.now }

/** `now` is monotonic, in milliseconds since the start of the run. `skewMs` steps the wall clock. */
export const clock = { now: 0, skewMs: 0 }

class Timer {
  readonly at: number
  readonly order = timersCreated++
  /** The product's timers end with its process, and the world's do not. */
  readonly isProduct: boolean
  callback: (() => void) | undefined

  constructor(delayMs: number, callback: () => void, isProduct: boolean) {
    this.at = clock.now + delayMs
    this.callback = callback
    this.isProduct = isProduct
    push(this)
  }

  cancel(): void {
    this.callback = undefined
  }

  ref(): this {
    return this
  }

  unref(): this {
    return this
  }
}

/** A binary min-heap. */
let queue: Timer[] = []
let timersCreated = 0
let random = new Random(0)

const isBefore = (a: Timer, b: Timer) => a.at < b.at || (a.at === b.at && a.order < b.order)

function push(timer: Timer): void {
  let slot = queue.length
  for (; slot > 0 && isBefore(timer, queue[(slot - 1) >> 1]!); slot = (slot - 1) >> 1)
    queue[slot] = queue[(slot - 1) >> 1]!
  queue[slot] = timer
}

function pop(): Timer | undefined {
  const first = queue[0]
  const last = queue.pop()!
  if (queue.length === 0) return first

  let slot = 0
  for (let child = 1; child < queue.length; slot = child, child = 2 * child + 1) {
    if (child + 1 < queue.length && isBefore(queue[child + 1]!, queue[child]!)) child++
    if (!isBefore(queue[child]!, last)) break
    queue[slot] = queue[child]!
  }
  queue[slot] = last
  return first
}

export const after = (delayMs: number, callback: () => void) => new Timer(delayMs, callback, false)
export const sleep = (delayMs: number) => new Promise<void>(resolve => after(delayMs, resolve))
/** Milliseconds since the latest of these times. */
export const since = (...times: number[]) => clock.now - Math.max(...times)
/** What the code of a process that has ended waits for. */
export const never = () => new Promise<never>(() => {})
export const productTimers = () => queue.filter(timer => timer.isProduct && timer.callback !== undefined)

function startInterval(callback: () => void, delayMs: number): { cancel(): void; unref(): void } {
  const schedule = () => new Timer(Math.max(1, delayMs), tick, true)
  let timer = schedule()
  function tick(): void {
    timer = schedule()
    callback()
  }
  return { cancel: () => timer.cancel(), unref() {} }
}

/**
 * Replaces every source of time and randomness in Node.js that the product uses. It cannot be undone, and must run before
 * the product is imported, because the product captures these functions.
 */
export function installVirtualTime(): void {
  const schedule = (delayMs: number, callback: () => void) => new Timer(delayMs, callback, true)
  const cancel = (timer?: Timer) => timer?.cancel()
  Object.assign(timers, {
    setTimeout: (callback: () => void, delayMs: number) => schedule(delayMs >= 1 ? delayMs : 1, callback),
    setImmediate: (callback: () => void) => schedule(0, callback),
    clearTimeout: cancel,
    clearImmediate: cancel,
    // The product uses an interval only to keep the process alive.
    setInterval: () => undefined,
    clearInterval: cancel,
  })
  Object.assign(promises, {
    setImmediate: () => new Promise<void>(resolve => schedule(0, resolve)),
    setTimeout: (delayMs: number) => new Promise<void>(resolve => schedule(delayMs, resolve)),
  })
  // The timers of RxJS are global intervals.
  Object.assign(globalThis, { setInterval: startInterval, clearInterval: cancel })
  performance.now = () => clock.now
  Date.now = () => WALL_CLOCK_START + Math.floor(clock.now) + clock.skewMs

  Math.random = () => random.next()
  const randomBytes = (size: number) => {
    // Only the filler of the reserve file is longer, and its content does not matter.
    const pattern = Uint8Array.from({ length: Math.min(size, 64) }, () => random.below(256))
    return Buffer.alloc(size, pattern)
  }
  const randomUUID = () =>
    randomBytes(16)
      .toString('hex')
      .replace(/(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-')
  Object.assign(crypto, { randomBytes, randomUUID })

  // The thread pool would finish in real time.
  crypto.webcrypto.subtle.digest = async (algorithm, bytes) =>
    Uint8Array.from(crypto.hash(algorithm as string, bytes as Buffer, 'buffer')).buffer
  for (const name of ['deflateRaw', 'gunzip', 'gzip'] as const) {
    const value = (bytes: Buffer, ...rest: unknown[]) => {
      const done = rest.pop() as (error: unknown, result?: Buffer) => void
      schedule(0.2, () => {
        let result: Buffer
        try {
          result = zlib[`${name}Sync`](bytes, rest[0] as zlib.ZlibOptions)
        } catch (error) {
          return done(error)
        }
        done(null, result)
      })
    }
    Object.defineProperty(zlib, name, { value })
  }
  syncBuiltinESMExports()
}

export type Ending = 'done' | 'deadlock' | 'spins' | 'never-ends'

/** Resets the clock, calls `start`, and fires timers until `isDone()`. */
export function runTimers(
  seed: number,
  { start, isDone, onError }: { start(): void; isDone(): boolean; onError(error: unknown): void },
): Promise<Ending> {
  // Runs all pending ticks and microtasks. A turn of the event loop for each timer would be several times slower.
  const { _tickCallback: settle } = process as unknown as { _tickCallback(): void }

  function loop(): Ending {
    queue = []
    timersCreated = clock.now = clock.skewMs = 0
    random = new Random(seed)
    start()

    let [fired, firedAt, firedAtOnce] = [0, 0, 0]
    for (settle(); !isDone(); ) {
      const timer = pop()
      if (timer === undefined) return 'deadlock'
      if (timer.callback === undefined) continue

      // Code that computes moves the clock itself, which makes timers late.
      clock.now = Math.max(clock.now, timer.at)
      firedAtOnce = clock.now > firedAt ? 0 : firedAtOnce + 1
      firedAt = clock.now
      if (firedAtOnce > MAX_TIMERS_AT_ONCE) return 'spins'
      if (++fired > MAX_TIMERS) return 'never-ends'
      try {
        timer.callback()
      } catch (error) {
        onError(error)
      }
      settle()
    }
    return 'done'
  }

  // Microtasks cannot be run from inside a microtask.
  return new Promise(resolve => real.setImmediate(() => resolve(loop())))
}
