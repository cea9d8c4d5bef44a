import type { Epoch } from '../codec/record/format.js'
import type { Clock } from '../util/clock.js'
import type { CommitSample, RestorePoint } from './object.js'
import { survivingIndex } from './plan.js'

const MAX_SAMPLES = 256

interface Sample {
  time: number
  firstIndex: number
  lastIndex: number
  epoch: Epoch
}

/**
 * Records when commits happen, so that point-in-time restore is finer than the shipping interval and also covers an
 * outage of the store. Keeps one sample per millisecond, and halves the resolution whenever there are too many.
 */
export class Timeline {
  readonly #clock: Clock
  #time: number
  #samples: Sample[] = []
  #resolutionMs = 1
  /** The last complete point, if this shipper stored it and so has observed every commit since. */
  #point: RestorePoint | undefined

  constructor(clock: Clock, notBefore: number) {
    this.#clock = clock
    this.#time = notBefore
  }

  /** The wall clock, except that it never goes backward. */
  now(): number {
    this.#time = Math.max(this.#time, Math.floor(this.#clock.now()))
    return this.#time
  }

  record(firstIndex: number, lastIndex: number, epoch: Epoch): void {
    const sample = { time: this.now(), firstIndex, lastIndex, epoch }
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

  /** Adds the samples that can be restored from the point's segments, which start at `lowestIndex`. */
  annotate(point: RestorePoint, lowestIndex: number): RestorePoint {
    const samples: CommitSample[] = []
    for (const { time, firstIndex, lastIndex, epoch } of this.#samples) {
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
