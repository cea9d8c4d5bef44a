import { examineCheckpoints } from '../consumers/inspect.js'
import { WalError } from '../core/errors.js'
import type { VerifyOptions } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import { CONSUMERS_NAME } from '../segments/model/name.js'
import { examineLog } from './examine.js'

/**
 * Verifies every segment and checkpoint of a backup before it is published. It reads the copy, so it also covers
 * segments that were cloned or hard-linked, whose bytes nothing else has read.
 *
 * @throws WAL_CORRUPT, which names the file in `source`, because the caller deletes the copy.
 */
export async function verifyCopy(
  fs: FileSystem,
  { source, copy }: { source: string; copy: string },
  options: VerifyOptions,
): Promise<void> {
  const { report, survey } = await examineLog(fs, copy, options)
  const checkpoints = await examineCheckpoints(fs, `${copy}/${CONSUMERS_NAME}`, survey.manifest.logId)

  // A gap that a repair declared is part of a valid log.
  const finding = report.findings.find(({ kind }) => kind !== 'gap') ?? checkpoints[0]
  if (finding === undefined) return

  const { message, segment, ...details } = finding
  const inSource = (text: string) => text.split(copy).join(source)
  const text = `Cannot copy the corrupt log in ${source}: ${inSource(message)} Run "walrus verify ${source}" for details.`
  throw new WalError('WAL_CORRUPT', text, { ...details, ...(segment && { segment: inSource(segment) }) })
}
