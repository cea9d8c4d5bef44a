/* Waits until a listed file is written to, or until the folder must be listed again. */
import { join } from 'node:path'
import { onAbort } from '../util/abort.js'
import { type Clock, pauseOrAbort } from '../util/clock.js'
import { type Stats, watchFolder } from './system.js'

/** A busy file is read ten times a second. The first write after a quiet time is read at once. */
const GATHER_MS = 100

/** Monotonic times. A listing is due at `latest`, or at `earliest` if one has been requested. */
export interface ListingTimes {
  readonly earliest: number
  readonly latest: number
}

export class Watcher {
  readonly #clock: Clock
  readonly #signal: AbortSignal
  /** The function that stops each watch. */
  readonly #watches = new Map<string, () => void>()
  #written = new Set<string>()
  #needsListing = false
  #wake: (() => void) | undefined

  constructor(clock: Clock, signal: AbortSignal) {
    this.#clock = clock
    this.#signal = signal
  }

  /** Watches these folders, and no others. */
  watch(folders: ReadonlyMap<string, Stats>): void {
    // A watch ends with its folder, so one that was created again needs a new watch.
    const paths = new Map(Array.from(folders, ([path, stats]) => [`${stats.ino}:${stats.birthtimeNs}:${path}`, path]))
    for (const [key, stop] of this.#watches) {
      if (paths.has(key)) continue
      stop()
      this.#watches.delete(key)
    }
    for (const [key, path] of paths) {
      if (this.#watches.has(key)) continue
      this.#watches.set(
        key,
        watchFolder(path, name => this.#onEvent(path, name)),
      )
      // The folder may have changed since it was listed.
      this.requestListing()
    }
  }

  close(): void {
    this.watch(new Map())
  }

  requestListing(): void {
    this.#needsListing = true
  }

  /** Call it before a listing, which covers all earlier events. */
  reset(): void {
    this.#needsListing = false
    this.#written.clear()
  }

  /** Resolves with the paths that were written to, or with undefined once a listing is due. */
  async next({ earliest, latest }: ListingTimes): Promise<ReadonlySet<string> | undefined> {
    const clock = this.#clock
    this.#signal.throwIfAborted()
    await pauseOrAbort(clock, Math.max(0, Math.min(GATHER_MS, latest - clock.monotonic())), this.#signal)
    for (;;) {
      this.#signal.throwIfAborted()
      const waitMs = (this.#needsListing ? Math.min(earliest, latest) : latest) - clock.monotonic()
      if (waitMs <= 0) return undefined
      const written = this.#written
      if (written.size > 0) {
        this.#written = new Set()
        return written
      }
      await this.#sleep(waitMs)
    }
  }

  #onEvent(folder: string, writtenName: string | undefined): void {
    if (writtenName === undefined) this.requestListing()
    else this.#written.add(join(folder, writtenName))
    this.#wake?.()
  }

  /** Ends early at an event or an abort. */
  #sleep(delayMs: number): Promise<void> {
    return new Promise(resolve => {
      const wake = () => {
        this.#wake = undefined
        cancelTimer()
        unsubscribe()
        resolve()
      }
      const cancelTimer = this.#clock.setTimer(wake, delayMs, { keepAlive: true })
      const unsubscribe = onAbort(this.#signal, wake)
      this.#wake = wake
    })
  }
}
