/*
 * What a call remembers of bytes that it has seen but not stored. A *sample* shows that a file has been overwritten, and
 * recognizes its copy, where the position covers too little for that. It exists only in memory.
 */
import type { Content } from './content.js'
import { type Prefix, prefixOf } from './fingerprint.js'
import { UnreadableFile, WINDOW_BYTES } from './open-file.js'

const MAX_RECORD_BYTES = 256 << 10

export interface Sample extends Prefix {
  /** Has the open record, which would otherwise be lost whenever a busy file is truncated. */
  readonly content?: Content
}

/** Returns undefined if the content ends in zeros, which a writer with a memory map fills later. */
export async function sampleOf(content: Content, recordOffset?: number): Promise<Sample | undefined> {
  const { size, head } = content
  const keepsRecord = recordOffset !== undefined && size - recordOffset <= MAX_RECORD_BYTES
  const from = Math.max(0, (keepsRecord ? recordOffset : size) - WINDOW_BYTES)
  const bytes = await content.read(from, size)
  if (!bytes.at(-1)) return undefined

  async function read(start: number, end: number): Promise<Buffer> {
    if (end <= head.length) return head.subarray(start, end)
    if (start < from) throw new UnreadableFile('Only its end was kept')
    return bytes.subarray(start - from, end - from)
  }
  const kept = { ...content, read }
  return { ...(await prefixOf(kept)), ...(keepsRecord && { content: kept }) }
}
