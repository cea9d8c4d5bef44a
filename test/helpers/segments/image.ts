import type { WalOptions } from '../../../src/common/types/opening.js'
import type { SegmentInfo } from '../../../src/common/types/reports.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type BytesWal, directory, openBytes } from '../open-log.js'
import { readAll, type Written } from '../small-log.js'

type Format = NonNullable<WalOptions['format']>

const WATERMARK_INTERVAL_MS = 10

export type Files = ReadonlyMap<string, Buffer>

/** An immutable snapshot of a log's files and entries. */
export interface Image {
  files: Files
  entries: readonly Written[]
  /** Paths of the segments, oldest first. */
  segments: readonly string[]
  infos: readonly SegmentInfo[]
}

export type Write = (wal: BytesWal) => Promise<unknown>

/** Three small segments: a single entry, and a batch with an empty entry or a transaction. */
export async function fillThreeSegments(wal: BytesWal): Promise<void> {
  for (let segment = 0; segment < 3; segment++) {
    if (segment > 0) await wal.rotate()
    await wal.append(`a${segment}`, { term: segment })
    if (segment !== 1) await wal.appendBatch([`b${segment}`, ''])
    else await commitOne(wal, `b${segment}`)
  }
}

async function commitOne(wal: BytesWal, data: string): Promise<void> {
  const transaction = wal.transaction()
  transaction.append(data)
  await transaction.commit()
}

/** Three segments with eight equally long commits each. */
export async function fillWithEqualCommits(wal: BytesWal): Promise<void> {
  for (let segment = 0; segment < 3; segment++) {
    if (segment > 0) await wal.rotate()
    for (let i = 0; i < 8; i++) await wal.append(Buffer.alloc(432, segment * 8 + i))
  }
}

/** The log after `write` and a clean shutdown. */
export async function closedImage(write: Write = fillThreeSegments, format: Format = 'binary'): Promise<Image> {
  const fs = new SimulatedFileSystem()
  const { wal, image } = await written(fs, write, format)
  await wal.close()
  return image(fs)
}

/** The log after `write` and a kill, with or without its watermark. */
export async function killedImage(
  write: Write = fillThreeSegments,
  { withWatermark = false, format = 'binary' }: { withWatermark?: boolean; format?: Format } = {},
): Promise<Image> {
  const fs = new SimulatedFileSystem()
  const { image } = await written(fs, write, format)
  if (withWatermark) await new Promise(resolve => setTimeout(resolve, 3 * WATERMARK_INTERVAL_MS))
  const killed = fs.kill()
  if (!withWatermark) killed.remove(`${directory}/watermark`)
  return image(killed)
}

async function written(fs: SimulatedFileSystem, write: Write, format: Format) {
  const wal = await openBytes(fs, { dsync: false, format })
  await write(wal)
  const entries = await readAll(wal)
  const infos = wal.segments()
  return { wal, image: (left: SimulatedFileSystem) => imageOf(left, entries, infos) }
}

async function imageOf(
  fs: SimulatedFileSystem,
  entries: readonly Written[],
  infos: readonly SegmentInfo[],
): Promise<Image> {
  const files = await filesIn(fs)
  const segments = [...files.keys()].filter(path => path.endsWith('.wal')).sort()
  return { files, entries, segments, infos }
}

export async function filesIn(fs: SimulatedFileSystem): Promise<Map<string, Buffer>> {
  const files = new Map<string, Buffer>()
  for (const name of await fs.list(directory)) {
    const path = `${directory}/${name}`
    if ((await fs.stat(path))?.kind === 'file') files.set(path, fs.contents(path))
  }
  return files
}

/** A file system that holds these files and nothing else. */
export async function restore(files: Files): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem()
  await fs.createDirectory(directory)
  await fs.syncDirectory('/')
  for (const [path, bytes] of files) fs.place(path, bytes)
  return fs
}

/** Returns a copy with one file replaced or deleted. */
export function withFile(files: Files, path: string, bytes: Buffer | undefined): Files {
  const changed = new Map(files)
  if (bytes === undefined) changed.delete(path)
  else changed.set(path, bytes)
  return changed
}

export function withBitFlipped(files: Files, path: string, bit: number): Files {
  const copy = Buffer.from(files.get(path)!)
  copy[bit >> 3]! ^= 1 << (bit & 7)
  return withFile(files, path, copy)
}
