import { randomBytes } from 'node:crypto'
import type { Manifest } from '../../codec/metadata/manifest.js'
import type { Epoch } from '../../codec/record/format.js'

/** The epoch that follows the known ones, oldest first; its first entry gets `startIndex`. */
export function nextEpoch(known: readonly Epoch[], startIndex: number): Epoch {
  return { counter: known.at(-1)!.counter + 1, id: randomBytes(8).toString('hex'), startIndex }
}

/** The epoch that the entry at `index` was written in, as these tell it, oldest first; undefined where none of them reaches down to it. */
export function epochAt(index: number, epochs: readonly Epoch[]): Epoch | undefined {
  return epochs.findLast(({ startIndex }) => startIndex <= index)
}

/** Those of several lists, each once, oldest first. */
export function mergeEpochs(...lists: (readonly Epoch[])[]): Epoch[] {
  const byCounter = new Map<number, Epoch>()
  for (const list of lists) for (const epoch of list) byCounter.set(epoch.counter, epoch)
  return [...byCounter.values()].sort((a, b) => a.counter - b.counter)
}

/** The epochs that a manifest knows. */
export class KnownEpochs {
  /** Counter of the last one. */
  readonly newest: number
  readonly #ids: ReadonlyMap<number, string>
  readonly #newestSegment: number

  constructor({ epochs, newestId }: Pick<Manifest, 'epochs' | 'newestId'>) {
    this.newest = epochs.at(-1)!.counter
    this.#ids = new Map(epochs.map(({ counter, id }) => [counter, id]))
    this.#newestSegment = newestId
  }

  /**
   * Whether a segment of that epoch is of another history. One that the manifest knows by its counter has the same id there, and of a
   * segment that it knows it knows the epoch: only what was published since can be of a later one.
   */
  contradict(segmentId: number, { counter, id }: Pick<Epoch, 'counter' | 'id'>): boolean {
    const known = this.#ids.get(counter)
    const isLater = counter > this.newest && segmentId <= this.#newestSegment
    return isLater || (known !== undefined && known !== id)
  }
}
