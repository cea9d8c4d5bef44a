import type { Epoch } from '../../../codec/record/format.js'
import { survivingIndex } from '../../../common/position.js'
import type { Clock } from '../../../util/clock.js'
import type { CommitSample, RestorePoint } from '../archive/object.js'
import { addToSetbacks, MAX_CLOCK_SKEW_MS } from '../archive/setbacks.js'

const MAX_SAMPLES = 256

export type Stamp = Pick<RestorePoint, 'time' | 'setbacks'>

interface Sample {
  time: number
  firstIndex: number
  lastIndex: number
  epoch: Epoch
  erasures: number
}

/**
 * Records when commits happen, so that point-in-time restore is finer than the shipping interval and also covers an
 * outage of the store. Keeps one sample per millisecond, and halves the resolution whenever there are too many.
 */
export class Timeline {
  readonly #clock: Clock
  /** Of the archive's newest point. Only uploads advance it, so a wrong reading between two of them has no effect. */
  #newest: Stamp
  #samples: Sample[] = []
  #resolutionMs = 1
  /** The last complete point, if this shipper stored it and so has observed every commit since. */
  #point: RestorePoint | undefined

  constructor(clock: Clock, newest: Stamp) {
    this.#clock = clock
    this.#newest = newest
  }

  /** The newest recorded time, if it is in the future. */
  get futureTime(): number | undefined {
    return this.#newest.time > this.#clock.now() + MAX_CLOCK_SKEW_MS ? this.#newest.time : undefined
  }

  /** The time for a restore point taken now. */
  stamp(): Stamp {
    const { time, setbacks } = this.#newest
    if (this.futureTime === undefined) return { time: this.#now(), setbacks }
    return { time: time + 1, setbacks: addToSetbacks(setbacks, time + 1, Math.floor(this.#clock.now())) }
  }

  /** Must be called before a point is uploaded. */
  use(stamp: Stamp): void {
    this.#newest = stamp
  }

  /** The wall clock, but not before the newest point. Keeps the samples in order if the clock was set back. */
  #now(): number {
    const time = Math.max(this.#newest.time, Math.floor(this.#clock.now()))
    for (let i = this.#samples.length - 1; i >= 0 && this.#samples[i]!.time > time; i--) this.#samples[i]!.time = time
    return time
  }

  record(firstIndex: number, lastIndex: number, epoch: Epoch, erasures = 0): void {
    // A sample would get the time of the previous point, and hide that point from a restore.
    if (this.futureTime !== undefined) return
    const sample = { time: this.#now(), firstIndex, lastIndex, epoch, erasures }
    if (this.#isAfterPoint(sample)) this.#add(sample)
    while (this.#samples.length > MAX_SAMPLES) {
      this.#resolutionMs *= 2
      for (const sample of this.#samples.splice(0)) this.#add(sample)
    }
  }

  #add(sample: Sample): void {
    const bucket = ({ time }: Sample) => Math.floor(time / this.#resolutionMs)
    // The first sample is always kept because it marks the end of the previous state.
    if (this.#samples.length > 1 && bucket(this.#samples.at(-1)!) === bucket(sample)) this.#samples.pop()
    this.#samples.push(sample)
  }

  /**
   * Adds the samples that can be restored from the point's segments, which start at `lowestIndex`. From `stubs.index` on,
   * they may lack entries that the log had before its erasure number `stubs.erasures`.
   */
  annotate(point: RestorePoint, lowestIndex: number, stubs: { index: number; erasures: number }): RestorePoint {
    const samples: CommitSample[] = []
    for (const { time, firstIndex, lastIndex, epoch, erasures } of this.#samples) {
      if (lastIndex >= stubs.index && erasures < stubs.erasures) continue
      if (time > point.time || !point.epochs.some(({ id }) => id === epoch.id)) continue
      const hasStart = firstIndex >= lowestIndex && firstIndex <= Math.min(point.firstIndex, lastIndex)
      const hasEnd = lastIndex <= Math.min(point.end.lastIndex, survivingIndex(epoch, point.epochs))
      if (hasStart && hasEnd) samples.push([time, firstIndex, lastIndex])
    }
    return { ...point, samples, changedAt: this.#point ? (this.#samples[0]?.time ?? point.time) : 0 }
  }

  /** Discards the samples that a stored point covers. */
  advance(point: RestorePoint): void {
    this.#point = point
    this.#samples = this.#samples.filter(sample => this.#isAfterPoint(sample))
    this.#resolutionMs = 1
  }

  #isAfterPoint({ epoch, firstIndex, lastIndex }: Sample): boolean {
    const point = this.#point
    if (point === undefined) return true
    const { counter } = point.epochs.at(-1)!
    if (epoch.counter !== counter) return epoch.counter > counter
    return lastIndex > point.end.lastIndex || firstIndex > point.firstIndex
  }
}
