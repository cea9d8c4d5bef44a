import { randomBytes } from 'node:crypto'
import { dirname } from 'node:path'
import type { Format } from '../../../codec/record/format.js'
import type { File, FileSystem } from '../../../common/backend/file-system.js'
import { renameFile } from '../../../file-system/rename.js'
import { readSegmentFile } from '../../../segments/catalog/load.js'
import { predecessorOf } from '../../../segments/model/ends.js'
import { emptyEnd, Segment } from '../../../segments/model/segment.js'
import { walkProducerSnapshot } from '../../../segments/reading/producers.js'
import { endAtIndex, scanSegment } from '../../../segments/reading/scan.js'
import { runWalk } from '../../../segments/reading/window.js'
import { copyCommits } from '../../../segments/recovery/tail.js'
import { publishSegment } from '../../../segments/writing/publish.js'
import { withClosing } from '../../../util/promises.js'

/** Scans a downloaded and verified segment file for its commits and its end. */
export async function scanDownload(fs: FileSystem, format: Format, path: string) {
  const { header, contentStart, fileBytes } = readSegmentFile(fs, path, format)
  const scan = scanSegment(format, header, { contentStart, fileBytes })
  const { end, commits } = await withClosing(await fs.open(path, 'read'), file => runWalk(file, scan))
  return { segment: new Segment(header, path, contentStart, end, false), commits }
}

/** Moves the end of `segment` back to `index`. The file is unchanged. */
export async function endSegmentAt(fs: FileSystem, format: Format, segment: Segment, index: number): Promise<void> {
  segment.end =
    index < segment.firstIndex
      ? emptyEnd(segment.header, segment.contentStart)
      : (await endAtIndex(fs, format, { segment, index })).end
}

/**
 * Joins downloaded segments whose entries are consecutive but whose bytes are not (see `findBridges()`), and returns
 * the last one. Each commit's checksum covers the previous commit, so every file after the first must be rewritten.
 * Entries, epochs and producers are unchanged. The files are in a staging directory, so a crash leaves no log.
 */
export async function relink(
  fs: FileSystem,
  format: Format,
  files: readonly { path: string; lastIndex: number }[],
  signal: AbortSignal | undefined,
): Promise<Segment> {
  let previous: Segment | undefined
  for (const [i, { path, lastIndex }] of files.entries()) {
    signal?.throwIfAborted()
    const scanned = await scanDownload(fs, format, path)
    previous = previous === undefined ? scanned.segment : await rewriteAfter(fs, format, previous, scanned)
    if (i < files.length - 1) await endSegmentAt(fs, format, previous, lastIndex)
  }
  return previous!
}

async function rewriteAfter(
  fs: FileSystem,
  format: Format,
  previous: Segment,
  { segment, commits }: Awaited<ReturnType<typeof scanDownload>>,
): Promise<Segment> {
  const { id, firstIndex, bytes } = segment
  const original = { ...segment, id, firstIndex, path: `${segment.path}.original`, fileBytes: bytes }
  const copied = commits.map((commit, i) => ({ ...commit, end: commits[i + 1]?.offset ?? bytes }))
  const header = {
    ...segment.header,
    // An archive identifies a segment's bytes by its salt, and this log may take the archive over.
    salt: randomBytes(16).toString('hex'),
    begins: false,
    predecessor: predecessorOf(previous, segment.header.createdAt),
  }

  await renameFile(fs, segment.path, original.path)
  let { end } = segment
  const published = await withClosing(await fs.open(original.path, 'read'), async source => {
    const producers = header.producers && (await runWalk(source, walkProducerSnapshot(segment)))
    const writeContent = async (file: File, contentStart: number) => {
      end = await copyCommits(source, format, original, { copied }, { file, header, contentStart })
      return { publishedEnd: end.offset, publishedLastIndex: end.lastIndex }
    }
    return publishSegment({ fs, directory: dirname(segment.path), format, header, producers, writeContent })
  })
  await fs.unlink(original.path)
  return new Segment(published.header, published.path, published.contentStart, end, false)
}
