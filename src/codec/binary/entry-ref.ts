import { createEntry } from '../../core/entry.js'
import type { Entry } from '../../core/types/entries.js'
import { type BufferLocation, BufferView } from '../bytes/buffers.js'
import type { Window } from '../bytes/memory.js'
import { readU64 } from '../bytes/u64.js'
import { ENTRY_HEADER_BYTES, entryAt, plainDataAt, plainKeyAt } from './entry.js'

/** Like `entryAt`, but returns an EntryRef for a plain entry. Whatever can be malformed is still decoded at once. */
export function refAt(window: Window, location: BufferLocation, position: number, index: number): Entry<Buffer> {
  const dataAt = plainDataAt(window, position)
  return dataAt < 0 ? entryAt(window, location, position, index) : new EntryRef(window, position, dataAt, index)
}

/**
 * A read-only entry that stays in its window, at a quarter of the size of a decoded one. A run keeps its stored entries
 * until they are processed, but needs them again only after a failure. It keeps the same memory alive as the `data` of a
 * decoded entry does. Code that may hold one uses the type `StoredEntry`.
 */
export class EntryRef implements Entry<Buffer> {
  declare readonly window: Window
  declare readonly position: number
  declare readonly dataAt: number
  declare readonly index: number

  constructor(window: Window, position: number, dataAt: number, index: number) {
    this.window = window
    this.position = position
    this.dataAt = dataAt
    this.index = index
  }

  get dataEnd(): number {
    return this.position + ENTRY_HEADER_BYTES + this.window.words[(this.position >> 2) + 1]!
  }

  get data(): Buffer {
    const { buffer, byteOffset } = this.window.bytes
    return new BufferView(buffer, byteOffset + this.dataAt, this.dataEnd - this.dataAt)
  }

  get term(): number {
    return readU64(this.window.words, (this.position >> 2) + 6)
  }

  get timestamp(): number {
    return this.window.doubles[(this.position + 16) >> 3]!
  }

  get checksum(): number {
    return this.window.words[this.position >> 2]! >>> 0
  }

  get key(): string | undefined {
    return plainKeyAt(this.window, this.position)
  }

  get version(): number | undefined {
    return this.key === undefined ? undefined : versionOf(this)
  }

  /** Returns an ordinary entry whose data is still to be set. */
  toEntry(): Entry<unknown> {
    const { index, term, timestamp, checksum, key } = this
    const entry = createEntry(index, term, timestamp, undefined, checksum)
    if (key === undefined) return entry
    entry.key = key
    entry.version = versionOf(this)
    return entry
  }

  /** The data is followed by zeros up to a whole word. */
  isAscii(): boolean {
    const { dataAt, dataEnd } = this
    const { words } = this.window
    let bits = dataAt === dataEnd ? 0 : words[dataAt >> 2]! >>> (8 * (dataAt & 3))
    for (let word = (dataAt >> 2) + 1; word < (dataEnd + 3) >> 2; word++) bits |= words[word]!
    return (bits & 0x80808080) === 0
  }
}

function versionOf({ window, position }: EntryRef): number {
  return window.words[(position + ENTRY_HEADER_BYTES) >> 2]!
}
