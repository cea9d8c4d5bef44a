import type { FileSystem } from '../../common/backend/file-system.js'
import type { Logger } from '../../common/types/opening.js'
import { removeIfExists } from '../../file-system/remove-file.js'
import { syncDirectory } from '../../file-system/sync-directory.js'
import { type Catalog, segmentNameForIndex, sidecarNames } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import type { OwnershipCheck } from '../writing/ownership.js'

export interface OrphanContext {
  fs: FileSystem
  directory: string
  logger: Logger
  ownership: OwnershipCheck | undefined
}

/** Lists temporary files left by interrupted operations, and index files whose segment is gone. */
export function orphanNames({ temporary, indexes, segments }: Catalog): string[] {
  let at = 0
  // Merge the two sorted lists, since there may be thousands of files.
  const orphans = indexes.sort().filter(name => {
    const segment = segmentNameForIndex(name)
    while (at < segments.length && segments[at]!.name < segment) at++
    return segments[at]?.name !== segment
  })
  return [...temporary, ...orphans]
}

/** Deletes orphan files, and segments together with their index files. Resolves to the deleted paths. */
export async function removeFiles(
  context: OrphanContext,
  files: { temporary: string[]; segments: SegmentFile[] },
): Promise<string[]> {
  const { fs, directory, logger } = context
  const paths = files.temporary.map(name => `${directory}/${name}`)
  for (const { path } of files.segments) {
    paths.push(path)
    for (const sidecar of sidecarNames(path)) if ((await fs.stat(sidecar)) !== undefined) paths.push(sidecar)
  }

  if (paths.length > 0) await context.ownership?.assert()
  const removed: string[] = []
  for (const path of paths) {
    const kind = (await fs.stat(path))?.kind
    if (kind !== undefined && kind !== 'file') {
      logger.warn({ path }, 'not deleting an orphan path that is not a regular file')
      continue
    }
    // The temporary segment is already gone if recovery reused its name.
    if (kind !== undefined) await removeIfExists(fs, path)
    logger.info({ path }, 'deleted an orphan file')
    removed.push(path)
  }

  if (removed.length > 0) await syncDirectory(fs, directory)
  return removed
}
