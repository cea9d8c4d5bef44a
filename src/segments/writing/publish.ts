import { randomBytes } from 'node:crypto'
import type { Epoch, Format, SegmentHeader } from '../../codec/record/format.js'
import { isNoSpace, isOutOfDescriptors } from '../../file-system/errno.js'
import { renameNoReplace } from '../../file-system/rename-no-replace.js'
import { createTempFile } from '../../file-system/temp-file.js'
import { writeFully } from '../../file-system/transfer.js'
import type { File, FileSystem, Identity } from '../../file-system/types.js'
import { predecessorOf } from '../model/ends.js'
import { NEXT_SEGMENT_NAME, segmentName } from '../model/name.js'
import type { Segment } from '../model/segment.js'

/** Nothing was published and nothing is in doubt: there was no space or no descriptor for the new file. */
export class PublishDeclined extends Error {
  constructor(cause: unknown) {
    super('A new segment could not be prepared', { cause })
  }
}

export interface Publication {
  fs: FileSystem
  directory: string
  format: Format
  header: SegmentHeader
  /** Writes the content the segment is published with, from `contentStart` on; resolves with its end and last index. */
  writeContent?: (file: File, contentStart: number) => Promise<{ publishedEnd: number; publishedLastIndex: number }>
  /** Asked once the file is whole: rejects where it is not to have its name all the same. */
  mayName?: () => Promise<void>
}

export interface Published {
  header: SegmentHeader
  path: string
  /** The file that was made. */
  identity: Identity | undefined
  contentStart: number
}

/**
 * Gives the log a new segment: written under a temporary name, synced, given its name, directory synced. The link is the point at
 * which it exists; a name that is taken is EEXIST, and what has it is left alone. Throws PublishDeclined while nothing has happened yet; any other error leaves the outcome unknown.
 */
export async function publishSegment(publication: Publication): Promise<Published> {
  const { fs, directory } = publication
  const { file, header, contentStart } = await prepare(publication)
  const path = `${directory}/${segmentName(header.id, header.firstIndex)}`
  try {
    await file.sync()
    await publication.mayName?.()
    await name(fs, file.path, path)
    await fs.syncDirectory(directory)
    return { header, path, contentStart, identity: file.identify?.() }
  } finally {
    await file.close()
  }
}

/** A file system that copies on write may have no space for a name. It has answered, so nothing is in doubt. */
async function name(fs: FileSystem, temporary: string, path: string): Promise<void> {
  try {
    await renameNoReplace(fs, temporary, path)
  } catch (error) {
    if (!isNoSpace(error) || (await fs.stat(path)) !== undefined) throw error
    await fs.unlink(temporary).catch(() => undefined) // The next publication and the next opening remove it too.
    throw new PublishDeclined(error)
  }
}

async function prepare(publication: Publication): Promise<Pick<Published, 'header' | 'contentStart'> & { file: File }> {
  const { fs, directory, format, writeContent } = publication
  let { header } = publication
  let file: File | undefined
  try {
    file = await createTempFile(fs, `${directory}/${NEXT_SEGMENT_NAME}`)
    const contentStart = format.encodeHeader(header).length
    // The content first: only then is known what the header says of it.
    if (writeContent !== undefined) header = { ...header, ...(await writeContent(file, contentStart)) }
    await writeFully(file, format.encodeHeader(header), 0)
    return { header, file, contentStart }
  } catch (error) {
    await discard(fs, file)
    throw isNoSpace(error) || isOutOfDescriptors(error) ? new PublishDeclined(error) : error
  }
}

/** Removes the unfinished file; where even that fails, the next opening removes it, and the first error is the one to tell. */
async function discard(fs: FileSystem, file: File | undefined): Promise<void> {
  if (file === undefined) return
  await file.close()
  await fs.unlink(file.path).catch(() => undefined)
}

/** What the next segment begins with and follows. */
export interface Successor {
  firstIndex: number
  epoch: Epoch
  now: number
  after: Segment | 'nothing'
  /** Entries before it that a repair declared lost. */
  gap?: SegmentHeader['gap']
}

export type Limits = Pick<SegmentHeader, 'maxEntryBytes' | 'maxBatchBytes'>

interface Given {
  /** Of the segment that is the newest so far. */
  before: SegmentHeader
  limits: Limits
  epochBefore: Epoch | undefined
}

/** The header of the segment that comes next. */
export function headerOf({ firstIndex, epoch, now, after, gap }: Successor, given: Given): SegmentHeader {
  const { before, limits, epochBefore } = given
  return {
    ...before,
    ...limits,
    id: before.id + 1,
    firstIndex,
    epoch,
    epochBefore,
    salt: randomBytes(16).toString('hex'),
    createdAt: now,
    publishedEnd: 0,
    publishedLastIndex: 0,
    gap,
    begins: after === 'nothing',
    predecessor: after === 'nothing' ? undefined : predecessorOf(after, now),
  }
}

/** Of a segment that entries are copied to: readers go by its limits, and the entries were written by those of another. */
export function limitsOfBoth(one: Limits, other: Limits): Limits {
  return {
    maxEntryBytes: Math.max(one.maxEntryBytes, other.maxEntryBytes),
    maxBatchBytes: Math.max(one.maxBatchBytes, other.maxBatchBytes),
  }
}
