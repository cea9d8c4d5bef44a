import type { Logger } from '../../core/types.js'
import { removeIfExists } from '../../file-system/remove-file.js'
import type { FileSystem } from '../../file-system/types.js'
import { type Catalog, indexName, segmentOf } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import type { OwnershipCheck } from '../writing/ownership.js'

export interface OrphanContext {
  fs: FileSystem
  directory: string
  logger: Logger
  /** Undefined where nothing is known of the lock. */
  own: OwnershipCheck | undefined
}

/** Our own unfinished files, and indexes whose segment has gone. */
export function orphanNames({ temporary, indexes, segments }: Catalog): string[] {
  let at = 0
  // Both in the order of their numbers: there may be thousands.
  const orphans = indexes.sort().filter(name => {
    const segment = segmentOf(name)
    while (at < segments.length && segments[at]!.name < segment) at++
    return segments[at]?.name !== segment
  })
  return [...temporary, ...orphans]
}

/** Removes them, and segments with their indexes; resolves with the paths of what went. */
export async function removeFiles(
  context: OrphanContext,
  doomed: { temporary: string[]; segments: SegmentFile[] },
): Promise<string[]> {
  const { fs, directory, logger } = context
  const paths = doomed.temporary.map(name => `${directory}/${name}`)
  for (const { path } of doomed.segments) {
    paths.push(path)
    if ((await fs.stat(indexName(path))) !== undefined) paths.push(indexName(path))
  }
  if (paths.length > 0) await context.own?.assert()
  const removed: string[] = []
  for (const path of paths) {
    const kind = (await fs.stat(path))?.kind
    if (kind !== undefined && kind !== 'file') {
      logger.warn({ path }, 'what has this name is no file, so it is not ours and is left alone')
      continue
    }
    // An unfinished segment gave its name to the successor that was just published, and went with that.
    if (kind !== undefined) await removeIfExists(fs, path)
    logger.info({ path }, 'removed a file that an interrupted operation left')
    removed.push(path)
  }
  if (removed.length > 0) await fs.syncDirectory(directory)
  return removed
}
