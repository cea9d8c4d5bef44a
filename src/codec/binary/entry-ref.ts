import type { Entry } from '../../common/types/entries.js'
import type { Window } from '../bytes/memory.js'
import { readU64 } from '../bytes/u64.js'
import { entryAt, payloadEndAt, plainDataAt, plainEntryAt, plainKeyAt } from './entry.js'
import type { WindowContent } from './window-content.js'

/** Like `entryAt`, but returns an EntryRef for a plain entry. Whatever can be malformed is still decoded at once. */
export function refAt(content: WindowContent, position: number, index: number): Entry<Buffer> {
  const dataAt = plainDataAt(content.window, position)
  return dataAt < 0 ? entryAt(content, position, index) : new EntryRef(content, position, dataAt, index)
}

/**
 * A read-only entry that stays in its window, at a quarter of the size of a decoded one. A run keeps its stored entries
 * until they are processed, but needs them again only after a failure. It keeps the same memory alive as the `data` of a
 * decoded entry does. Code that may hold one uses the type `StoredEntry`.
 */
export class EntryRef implements Entry<Buffer> {
  declare readonly content: WindowContent
  declare readonly position: number
  declare readonly dataAt: number
  declare readonly index: number

  constructor(content: WindowContent, position: number, dataAt: number, index: number) {
    this.content = content
    this.position = position
    this.dataAt = dataAt
    this.index = index
  }

  get window(): Window {
    return this.content.window
  }

  get dataEnd(): number {
    return payloadEndAt(this.window, this.position)
  }

  get data(): Buffer {
    return this.content.view(this.dataAt, this.dataEnd)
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
    return plainKeyAt(this.content, this.position)
  }

  get version(): number | undefined {
    return this.toEntry(undefined).version
  }

  toEntry<T>(data: T): Entry<T> {
    return plainEntryAt(this.content, this.position, this.index, data)
  }

  /** See `WindowContent.text()`. */
  text(): string | Buffer {
    return this.content.text(this.dataAt, this.dataEnd)
  }
}
