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

/**
 * The epochs of a log. The latest ones are known from the manifest and the headers; those before are read from the segments when
 * somebody asks for one, which most programs never do.
 */
export class EpochHistory {
  /** Oldest first; replaced, never changed. */
  #known: readonly Epoch[]
  readonly #read: () => readonly Epoch[]
  #isRead = false

  /** `read`: the epochs that the segments name. */
  constructor(known: readonly Epoch[], read: () => readonly Epoch[]) {
    this.#known = mergeEpochs(known)
    this.#read = read
  }

  add(epoch: Epoch): void {
    // A manifest that found no space is written again.
    if (this.#known.at(-1)?.counter === epoch.counter) return
    this.#known = [...this.#known, epoch]
  }

  /** All that can be told, oldest first, if every one since the `oldest` counter is to be among them. Throws what reading them does. */
  since(oldest: number): readonly Epoch[] {
    if (!this.#isRead && this.#firstOfRun() > oldest) this.#readAll()
    return this.#known
  }

  /** The epoch of the entry at `index`; undefined where the log no longer tells. */
  at(index: number): Epoch | undefined {
    const first = this.#firstOfRun()
    const recent = this.#known.findLast(({ counter, startIndex }) => counter >= first && startIndex <= index)
    if (recent !== undefined) return recent
    if (!this.#isRead) this.#readAll()
    return epochAt(index, this.#known)
  }

  #readAll(): void {
    this.#known = mergeEpochs(this.#read(), this.#known)
    this.#isRead = true
  }

  /** Counter from which on none is missing: each is one more than the one before. */
  #firstOfRun(): number {
    const known = this.#known
    let first = known.length - 1
    while (first > 0 && known[first - 1]!.counter === known[first]!.counter - 1) first--
    return known[first]!.counter
  }
}
