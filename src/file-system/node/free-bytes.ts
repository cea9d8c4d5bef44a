import type { StatsFs } from 'node:fs'

/**
 * The counts are in units of `frsize`, which older versions of Node.js lack. On virtiofs, `bsize` can be 256 times that.
 * Some network and in-memory file systems report no capacity.
 */
export function freeBytesOf({ blocks, bavail, bsize, frsize }: StatsFs & { frsize?: number }): number | undefined {
  return blocks === 0 ? undefined : bavail * (frsize || bsize)
}
