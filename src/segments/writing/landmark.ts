import { BLOCK_BYTES } from '../../file-system/block.js'
import type { FileSystem } from '../../file-system/types.js'
import type { SegmentEnd } from '../model/segment.js'

/**
 * A place in a growing segment where a commit begins that no write touches any more. A file that is truncated while somebody writes to
 * it has its size again with the next write, and zeros where entries were: there too, unless only the newest were cut off.
 */
export class Landmark {
  #offset = 0
  #next = 0

  /** 0, where the header begins, until the segment has grown. */
  get offset(): number {
    return this.#offset
  }

  /** The segment ends here now. */
  move({ offset, commitOffset }: Pick<SegmentEnd, 'offset' | 'commitOffset'>): void {
    if (this.#next + BLOCK_BYTES > offset - (offset % BLOCK_BYTES)) return
    this.#offset = this.#next
    this.#next = commitOffset
  }
}

/** Whether there are only zeros, or nothing, where a header or a commit began. Where it cannot be read just now nothing is known. */
export function isBlankAt(fs: FileSystem, path: string, offset: number): boolean {
  const bytes = Buffer.alloc(8)
  try {
    const file = fs.openSync(path)
    try {
      file.readSync(bytes, 0, bytes.length, offset)
    } finally {
      file.closeSync()
    }
  } catch {
    return false
  }
  return bytes.every(byte => byte === 0)
}
