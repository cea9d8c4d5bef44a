import type { Wal } from '../../../../src/index.js'
import type { Run } from '../run.js'
import type { Reading, Source } from './source.js'

/** Checks each durable entry once, and remembers it across restarts. */
export class Audit {
  /** The log has warned that it could not create a segment, or its process has ended before it could warn. */
  mayJoinDays = false
  /** The log is bounded or the disk was full, so it also rotates to free space, or late. */
  mayRotateAnywhere = false
  /** The indexes at which recovery, or the first record after an open, may start a segment. */
  readonly restarts = new Set<number>()
  /** The indexes that a process has left without opening a stream, which would have sealed a marker after a crash. */
  readonly uncheckedCuts = new Set<number>()
  readonly #sources: readonly Source[]
  readonly #hasMarkers: boolean
  readonly #run: Run
  readonly #stored: Reading[] = []

  constructor(sources: readonly Source[], hasMarkers: boolean, run: Run) {
    this.#sources = sources
    this.#hasMarkers = hasMarkers
    this.#run = run
  }

  get lastIndex(): number {
    return this.#stored.length
  }

  /** The number of checked records of each source. */
  countOf(source: number): number {
    return this.#stored.filter(reading => reading.source === source).length
  }

  async catchUp(wal: Wal<Reading>): Promise<void> {
    if (wal.lastIndex < this.lastIndex) this.#run.alarm('recorder:lost-durable-entry', `entry ${this.lastIndex}`)
    const to = wal.durableIndex
    if (to <= this.lastIndex) return

    const starts = new Set(wal.segments().map(({ firstIndex }) => firstIndex))
    for await (const { index, data } of wal.replay({ from: this.lastIndex + 1, to }))
      if (index > this.lastIndex) this.#add(index, data, starts.has(index))
  }

  #add(index: number, reading: Reading, startsSegment: boolean): void {
    const alarm = (name: string) => this.#run.alarm(`recorder:${name}`, `entry ${index}: ${JSON.stringify(reading)}`)
    const expected = this.#sources[reading.source]!.valid[this.countOf(reading.source)]
    if (reading.position !== expected?.position) alarm('wrong-entry')

    const previous = this.#stored.at(-1)
    const isNewDay = this.#hasMarkers ? previous?.isMarker === true : reading.day !== previous?.day
    const mayJoin = this.mayJoinDays || (this.#hasMarkers && this.uncheckedCuts.has(index))
    if (isNewDay && !startsSegment && !mayJoin) alarm('two-days-in-a-segment')
    if (!isNewDay && startsSegment && !this.mayRotateAnywhere && !this.restarts.has(index)) alarm('needless-segment')
    this.#stored.push(reading)
  }
}
