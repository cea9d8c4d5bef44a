import { examineCheckpoints } from '../consumers/inspect.js'
import type { VerifyOptions, VerifyReport } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import { CONSUMERS_NAME } from '../segments/model/name.js'
import type { Clock } from '../util/clock.js'
import { isOk } from './verification.js'
import { type VerifiableState, verifyOpenLog } from './verify-open-log.js'

/** Verifies an open log and its consumer checkpoints. */
export async function verifyOpened(
  { fs, clock, log, logId }: { fs: FileSystem; clock: Clock; log: VerifiableState; logId: string },
  options: VerifyOptions,
): Promise<VerifyReport> {
  const report = await verifyOpenLog(fs, clock, log, options)
  const checkpoints = await examineCheckpoints(fs, `${log.directory}/${CONSUMERS_NAME}`, logId)
  const findings = [...report.findings, ...checkpoints]
  return { ...report, ok: isOk(findings), findings }
}
