/* Reads the new bytes of a file, and proves for each block that it follows the bytes before it. */
import type { Content } from './content.js'
import { checkOf, type Progress } from './fingerprint.js'
import { FileChanged, WINDOW_BYTES } from './open-file.js'

const BLOCK_BYTES = 128 << 10
/** No text has this many zeros in a row. Power loss and downloads in parts leave such runs. */
const ZEROS = /* @__PURE__ */ Buffer.alloc(16)

export interface Block {
  readonly start: number
  readonly bytes: Buffer
  /** Where the first run of zeros that reaches into this block begins. */
  readonly zerosAt: number | undefined
  /** Whether it begins with the newline of a line that was stored without one. */
  readonly hasLateNewline: boolean
  /** `offset` must be within the block, or at its end. */
  progressAt(offset: number): Progress
}

/** Throws FileChanged if the file is truncated or overwritten meanwhile. */
export async function* readBlocks(content: Content, from: Progress): AsyncGenerator<Block> {
  for (let { offset: start, check } = from; start < content.size; ) {
    // Each read repeats the end of the previous one, because the file can be replaced at any time.
    const readStart = Math.max(0, start - WINDOW_BYTES)
    const end = Math.min(start + BLOCK_BYTES, content.size)
    const read = await content.read(readStart, end)
    const progressAt = (offset: number) => {
      const window = read.subarray(Math.max(0, offset - WINDOW_BYTES) - readStart, offset - readStart)
      return { offset, check: checkOf(window) }
    }
    if (progressAt(start).check !== check) throw new FileChanged()

    const zeros = read.indexOf(ZEROS, Math.max(0, start - readStart - ZEROS.length + 1))
    const zerosAt = zeros < 0 ? undefined : readStart + zeros
    const bytes = read.subarray(start - readStart)
    const followsKeptLine = start > 0 && start === from.offset && read[start - readStart - 1] !== 0x0a
    const hasLateNewline = followsKeptLine && /^\r?\n/.test(bytes.toString('latin1', 0, 2))
    yield { start, bytes, zerosAt, hasLateNewline, progressAt }
    start = end
    check = progressAt(end).check
  }
}
