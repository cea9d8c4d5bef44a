/** Alignment of direct I/O: one page, and a multiple of the common sector sizes. */
export const BLOCK_BYTES = 4096

/** Rounds `offset` up to a block boundary. */
export function toBlockEnd(offset: number): number {
  return Math.ceil(offset / BLOCK_BYTES) * BLOCK_BYTES
}
