import type { Format } from '../../codec/record/format.js'
import type { FileSystem } from '../../file-system/types.js'
import type { Segment } from '../model/segment.js'
import { ContentReader } from '../reading/direct-reader.js'
import { type ScanReport, scanSegment } from '../reading/scan.js'
import { drive, type Walk } from '../reading/window.js'
import type { FollowView } from './view.js'

/** Where the whole commits behind the published end of the newest segment end, as far as files can show it. */
export interface Unpublished {
  /** What is known to be durable. */
  shown: CommitsEnd | undefined
  /** The last index that the files seem to hold. */
  lastIndexSeen: number
  /** Why not all of that is known to be durable. */
  reason: unknown
}

/** A commit's end. */
export interface CommitsEnd {
  offset: number
  lastIndex: number
}

/** The last index that a reader through the page cache finds whole in the newest segment. Proves nothing of the device. */
export async function lastIndexWritten(fs: FileSystem, format: Format, view: FollowView): Promise<number> {
  return (await readCached(fs, format, view)).end.lastIndex
}

/**
 * Looks for what a writer that is gone has written behind the last end it published. What is whole there is kept by every recovery as
 * long as it is on the device, so it is brought there (a sync through a descriptor for reading, which writes no byte of its own) and
 * read again around the page cache: where a write-back has failed the cache shows what the device does not have. Where that cannot be
 * done, what later commits prove to have been synced before them is known all the same.
 */
export async function findUnpublished(fs: FileSystem, format: Format, view: FollowView): Promise<Unpublished> {
  const { path } = view.segments.at(-1)!
  const cached = await readCached(fs, format, view)
  const lastIndexSeen = cached.end.lastIndex
  if (lastIndexSeen <= view.lastIndex) return { shown: undefined, lastIndexSeen, reason: undefined }
  try {
    await syncForAll(fs, path)
    const reader = new ContentReader(fs)
    const { size } = (await fs.stat(path)) ?? { size: 0 }
    const { end } = await reader.drive(path, behindPublished(format, view, size))
    if (reader.throughPageCache) throw new Error('the file system does not let a reader pass by the page cache')
    return { shown: end, lastIndexSeen, reason: undefined }
  } catch (reason) {
    return { shown: provenCommits(cached), lastIndexSeen, reason }
  }
}

/** The commits that a walk has found and that others behind them prove to have been synced. */
export function provenCommits({ commits, end, provenEnd }: ScanReport): CommitsEnd | undefined {
  const unproven = commits.findIndex((_, i) => (commits[i + 1]?.offset ?? end.offset) > provenEnd)
  if (unproven === -1) return end
  const { offset, firstIndex } = commits[unproven]!
  return unproven === 0 ? undefined : { offset, lastIndex: firstIndex - 1 }
}

async function readCached(fs: FileSystem, format: Format, view: FollowView): Promise<ScanReport> {
  const file = await fs.open(view.segments.at(-1)!.path, 'read')
  try {
    return await drive(file, behindPublished(format, view, await file.size()))
  } finally {
    await file.close()
  }
}

/** The file's content and its name: what lies in a file whose name a power cut takes away is lost as well. */
async function syncForAll(fs: FileSystem, path: string): Promise<void> {
  await fs.syncDirectory(path.slice(0, path.lastIndexOf('/')))
  const file = await fs.open(path, 'read')
  try {
    await file.sync()
  } finally {
    await file.close()
  }
}

function behindPublished(format: Format, view: FollowView, fileBytes: number): Walk<ScanReport> {
  const newest = view.segments.at(-1)!
  const { offset, index } = publishedEnd(newest, view.lastIndex)
  return scanSegment(format, newest.header, { contentStart: offset, fileBytes, index })
}

function publishedEnd(newest: Segment, lastIndex: number): { offset: number; index: number } {
  if (newest.lastIndex < newest.firstIndex) return { offset: newest.contentStart, index: newest.firstIndex }
  return { offset: newest.end.offset, index: lastIndex + 1 }
}
