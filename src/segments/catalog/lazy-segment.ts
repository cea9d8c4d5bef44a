import type { EntryPositions } from '../../codec/bytes/memory.js'
import type { Inventory } from '../../codec/metadata/header-cache.js'
import type { SegmentHeader } from '../../codec/record/format.js'
import type { SegmentInfo } from '../../core/types.js'
import { endBy, infoOf, type Segment, type SegmentEnd } from '../model/segment.js'

/** A sealed segment that an opening knows by the inventory: of thousands, most are never asked for more than their numbers. */
export class ListedSegment implements Segment {
  readonly path: string
  readonly sealed = true
  /** Its file is not what the inventory says: no inventory may go on saying so. */
  isRefuted = false
  offsets: EntryPositions | undefined
  offsetsUse = 0
  readonly #inventory: Inventory
  readonly #place: number
  #header: SegmentHeader | undefined
  #end: SegmentEnd | undefined

  /** `place`: in the inventory, which lists its successor too. */
  constructor(path: string, inventory: Inventory, place: number) {
    this.path = path
    this.#inventory = inventory
    this.#place = place
  }

  get header(): SegmentHeader {
    this.#header ??= this.#inventory.headerAt(this.#place)
    return this.#header
  }

  get contentStart(): number {
    return this.#inventory.contentStartAt(this.#place)
  }

  get end(): SegmentEnd {
    this.#end ??= endBy(this.#inventory.headerAt(this.#place + 1).predecessor!)
    return this.#end
  }

  get sealedAt(): number {
    return this.#inventory.headerAt(this.#place + 1).predecessor!.sealedAt
  }

  get id(): number {
    return this.#inventory.idAt(this.#place)
  }

  get firstIndex(): number {
    return this.#inventory.firstIndexAt(this.#place)
  }

  get lastIndex(): number {
    return this.#inventory.lastIndexAt(this.#place)
  }

  get bytes(): number {
    return this.#inventory.endOffsetAt(this.#place)
  }

  get isEmpty(): boolean {
    return this.lastIndex < this.firstIndex
  }

  info(): SegmentInfo {
    return infoOf(this)
  }
}
