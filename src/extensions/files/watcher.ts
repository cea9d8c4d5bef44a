/* Waits until a listed file is written to, or until the folder must be listed again. */
import { join } from 'node:path'
import { onAbort } from '../../util/abort.js'
import { type Clock, pauseOrAbort } from '../../util/clock.js'
import { type Stats, statOf, watchFolder } from './system.js'

/** A busy file is read ten times a second. The first write after a quiet time is read at once. */
const GATHER_MS = 100
/**
 * A program such as nginx causes an event for each line. Once the events of one pause cost more than a listing would, the
 * folder is *flooded*: it is not watched until the next listing. That follows after this time, or sooner if a check after
 * each GATHER_MS finds that waiting could cost lines.
 */
const FLOODED_GATHER_MS = 500
const MIN_FLOOD_EVENTS = 16

/** Monotonic times. A listing is due at `latest`, or at `earliest` if one has been requested. */
export interface ListingTimes {
  readonly earliest: number
  readonly latest: number
}

interface KnownPath {
  readonly path: string
  readonly stats: Stats
}

export class Watcher {
  readonly #clock: Clock
  readonly #signal: AbortSignal
  /** The function that stops each watch. */
  readonly #watches = new Map<string, () => void>()
  #folders: ReadonlyMap<string, Stats> = new Map()
  #written = new Set<string>()
  #needsListing = false
  /** Since the last listing or pause began. */
  #events = 0
  #maxEvents = MIN_FLOOD_EVENTS
  #isFlooded = false
  #wake: (() => void) | undefined

  constructor(clock: Clock, signal: AbortSignal) {
    this.#clock = clock
    this.#signal = signal
  }

  /** Watches these folders, and no others. `fileCount` is what a listing of them has to examine. */
  watch(folders: ReadonlyMap<string, Stats>, fileCount: number): void {
    this.#folders = folders
    this.#isFlooded = false
    this.#events = 0
    this.#maxEvents = MIN_FLOOD_EVENTS + folders.size + fileCount / 2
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
    for (const stop of this.#watches.values()) stop()
    this.#watches.clear()
  }

  requestListing(): void {
    this.#needsListing = true
  }

  /** Call it before a listing, which covers all earlier events. */
  reset(): void {
    this.#needsListing = false
    this.#written.clear()
  }

  /**
   * Resolves with the paths that were written to, or with undefined once a listing is due. `exposed` returns the files
   * whose changes must not wait, even in a flood.
   */
  async next({ earliest, latest }: ListingTimes, exposed: () => KnownPath[]): Promise<ReadonlySet<string> | undefined> {
    const clock = this.#clock
    const pause = (delayMs: number) => {
      this.#signal.throwIfAborted()
      return pauseOrAbort(clock, Math.max(0, Math.min(delayMs, latest - clock.monotonic())), this.#signal)
    }
    this.#events = 0
    await pause(GATHER_MS)
    if (this.#isFlooded) {
      const end = Math.min(latest, clock.monotonic() + FLOODED_GATHER_MS - GATHER_MS)
      // A folder's modification time changes when a file is created, renamed or deleted in it.
      const known = [...Array.from(this.#folders, ([path, stats]) => ({ path, stats })), ...exposed()]
      while (clock.monotonic() < end && !(await hasAnyChanged(known))) await pause(GATHER_MS)
    }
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
    if (writtenName !== undefined && ++this.#events > this.#maxEvents) {
      this.#isFlooded = true
      this.close()
    }
    if (this.#isFlooded || writtenName === undefined) this.requestListing()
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

async function hasAnyChanged(known: readonly KnownPath[]): Promise<boolean> {
  const current = await Promise.all(known.map(({ path }) => statOf(path).catch(() => undefined)))
  return known.some(({ stats }, i) => stats.mtimeNs !== current[i]?.mtimeNs || stats.size !== current[i].size)
}
