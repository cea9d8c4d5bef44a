import type { ReadOptions } from '../../src/common/types/reading.js'
import { SimulatedFileSystem, type SimulatedFileSystemOptions } from '../../src/extensions/testing/index.js'
import { type BytesWal, directory, openBytes } from './open-log.js'

export interface Written {
  index: number
  data: string
  checksum: number
}

/** Creates a cleanly closed log with three segments of four entries each. */
export async function threeSegments(
  options?: SimulatedFileSystemOptions,
): Promise<{ fs: SimulatedFileSystem; entries: Written[] }> {
  const fs = new SimulatedFileSystem(options)
  const entries = await closedLog(fs, async wal => {
    for (let segment = 0; segment < 3; segment++) {
      if (segment > 0) await wal.rotate()
      await wal.append(`one-${segment}`)
      await wal.append(`two-${segment}`)
      await wal.appendBatch([`three-${segment}`, `four-${segment}`])
    }
  })
  return { fs, entries }
}

/** Opens a log, calls `write`, closes the log and returns its entries. */
async function closedLog(fs: SimulatedFileSystem, write: (wal: BytesWal) => Promise<unknown>): Promise<Written[]> {
  const wal = await openBytes(fs)
  await write(wal)
  const entries = await readAll(wal)
  await wal.close()
  return entries
}

export async function readAll(wal: BytesWal, options: ReadOptions<Buffer> = {}): Promise<Written[]> {
  const entries: Written[] = []
  for await (const { index, data, checksum } of wal.replay(options))
    entries.push({ index, data: String(data), checksum })
  return entries
}

/** Paths of the segment files, oldest first. */
export async function segmentsIn(fs: SimulatedFileSystem): Promise<string[]> {
  const names = await fs.list(directory)
  return names
    .filter(name => name.endsWith('.wal'))
    .sort()
    .map(name => `${directory}/${name}`)
}

/** Flips one bit of a file, both on disk and in the page cache. */
export function flipBit(fs: SimulatedFileSystem, path: string, offset: number, bit = 0): void {
  const bytes = fs.contents(path)
  bytes[offset]! ^= 1 << bit
  fs.place(path, bytes)
}

/** Returns a file's bytes without trailing zeros. */
export function readUsedBytes(fs: SimulatedFileSystem, path: string): Buffer {
  const bytes = fs.contents(path)
  let end = bytes.length
  while (end > 0 && bytes[end - 1] === 0) end--
  return bytes.subarray(0, end)
}
