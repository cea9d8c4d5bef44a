import { isDeepStrictEqual } from 'node:util'
import type { Manifest } from '../codec/metadata/manifest.js'
import type { FileSystem } from '../common/backend/file-system.js'
import { WalError } from '../common/errors.js'
import type { RepairReport } from '../common/types/reports.js'
import { readLockOwner } from '../file-system/lock/record.js'
import { assertTargetAbsent } from '../segments/backup/backup.js'
import { readManifest } from '../segments/catalog/load.js'
import { LOCK_NAME } from '../segments/model/name.js'
import type { LogExamination } from './examine.js'
import {
  type Conversion,
  type Copied,
  examine,
  lockSource,
  type Repair,
  type RepairOptions,
  writeRepairedLog,
} from './repair.js'
import { lostProducerFindings } from './verification.js'

interface CopyJob extends Omit<Conversion, 'check'> {
  fs: FileSystem
  directory: string
  output: string
  firstIndex: number
  /** The source as the caller found it, without the lock. `omitDeleted` knows only the deletions of that state. */
  expected: { manifest: Manifest; lastIndex: number }
}

/**
 * Copies an intact log from `firstIndex` to its end, with its entry ids and declared gaps. The copy is meant to replace
 * its source, so it is locked and staged like a repair, and published only if it has every entry.
 *
 * @throws WAL_LOCKED if the source has a writer or has changed, or WAL_CORRUPT if a copied segment is damaged.
 */
export async function convertLog(
  job: CopyJob,
  options: Pick<RepairOptions, 'signal' | 'onProgress' | 'forceUnlock'> = {},
): Promise<RepairReport> {
  const { fs, directory, output, firstIndex, format, encoding, omitDeleted } = job
  const repair: Repair = {
    fs,
    directory,
    output,
    options: { ...options, strategy: 'truncate-at-damage' },
    isPastEnd: undefined,
    conversion: { format, encoding, omitDeleted, check: copied => assertPublishable(job, copied) },
  }

  const release = await lockSource(repair)
  try {
    if (release === undefined) await assertNoWriter(job)
    const examined = await examine(repair, 2)
    assertIntactFrom(firstIndex, examined)
    return await writeRepairedLog(repair, { ...examined, lineage: { ...examined.lineage, firstIndex } })
  } finally {
    await release?.()
  }
}

/** A source that this process can only read can still have a writer, as another user or through another mount. */
async function assertNoWriter({ fs, directory }: CopyJob): Promise<void> {
  const path = `${directory}/${LOCK_NAME}`
  const mayHaveWriter = (await fs.isLocked?.(path)) ?? (await readLockOwner(fs, path)) !== undefined
  if (!mayHaveWriter) return
  const message = `The log in ${directory} has an unreleased lock. Stop the writer first. If it has crashed, or this is a snapshot, run the command on a writable duplicate of the directory.`
  throw new WalError('WAL_LOCKED', message)
}

function assertIntactFrom(firstIndex: number, { report, results }: LogExamination): void {
  // Each segment begins with the state of the producers, so the copy needs nothing from those before its first one.
  const first = results.findLastIndex(({ target }) => target.header.firstIndex <= firstIndex)
  const skipped = new Set<string | undefined>(results.slice(0, Math.max(first, 0)).map(({ target }) => target.path))

  for (const { kind, segment, message } of [...report.findings, ...lostProducerFindings(results)])
    if (kind !== 'gap' && kind !== 'torn' && !skipped.has(segment)) throw new WalError('WAL_CORRUPT', message, { kind })
}

/** A writer may have run before the lock was taken, or at any time if it could not be taken. */
async function assertPublishable({ fs, directory, output, expected }: CopyJob, copied: Copied): Promise<void> {
  // Every open, truncation and close changes the manifest.
  const isUnchanged = isDeepStrictEqual(await readManifest(fs, directory), expected.manifest)
  if (!isUnchanged || copied.lastIndex !== expected.lastIndex || copied.lost.length > 0)
    throw new WalError('WAL_LOCKED', `${directory} has changed during the copy. Stop the writer, and copy it again.`)
  await assertTargetAbsent(fs, output)
}
