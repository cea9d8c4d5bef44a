// What `info` learns from the disk of a log, and not from its writer's report.

import type { WriterReport } from '../../codec/metadata/health-block.js'
import type { Problem } from '../../common/types/reports.js'
import type { HoldReport } from '../../engine/hold-advice.js'
import { consumerReport } from '../../extensions/admin/consumer-report.js'
import { needsRepair } from '../../extensions/admin/findings.js'
import { keepsLogFull, withReader } from '../../extensions/admin/held-space.js'
import type { WalInspection } from '../../extensions/admin/inspect.js'
import { knownConsumers, spaceProblems } from '../../extensions/admin/outside-health.js'
import { absolutePath } from '../../file-system/absolute-path.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { examineLog } from '../../integrity/examine.js'
import { isGone } from '../../segments/follower/writer-info.js'
import { bytesText } from '../../util/byte-size.js'
import { orUndefined } from '../../util/promises.js'
import type { StoredLog } from './stored-log.js'
import { plural } from './text.js'

/** Returns `known`, and what would make a start of the writer fail. It names the reader that keeps the log full. */
export async function withDirectoryProblems(
  stored: StoredLog,
  log: WalInspection,
  report: WriterReport | undefined,
  known: readonly Problem[],
): Promise<Problem[]> {
  const directory = stored.location
  const problems = [
    ...known,
    ...(await spaceProblems({ ...log, fs: nodeFileSystem, directory }, report, known)),
    ...(log.writer.state === 'crashed' ? await recoveryProblems(directory, log) : []),
  ]
  // A running writer names the holds at its limit itself.
  const needsHold = ({ kind }: Problem) =>
    kind === 'disk-full' || kind === 'paused' || (kind === 'max-bytes' && isGone(log.writer))
  const readers = knownConsumers(log, report).map(consumerReport)
  // Holds that cannot be read must not hide that the log is full.
  const found = problems.some(needsHold) ? await orUndefined(stored.holds!()) : undefined
  const holds = found?.map(hold => withReader(hold, readers)) ?? []
  return problems.map(problem => (needsHold(problem) ? withHold(problem, log, holds) : problem))
}

/** Recovery reads the newest segment, and refuses to discard durable entries. */
async function recoveryProblems(directory: string, { segments }: WalInspection): Promise<Problem[]> {
  const newest = segments.at(-1)
  if (newest === undefined) return []
  const { report } = await examineLog(nodeFileSystem, absolutePath(directory, undefined), {}, newest.path)
  return report.findings.filter(needsRepair).map(({ message }) => ({ kind: 'corrupt', message }))
}

function withHold(problem: Problem, { segments, lastIndex }: WalInspection, holds: readonly HoldReport[]): Problem {
  const [oldest] = segments
  const slowest = holds.find(hold => keepsLogFull(hold, oldest, problem.kind === 'max-bytes' ? 'limit' : 'disk'))
  if (oldest === undefined || slowest === undefined) return problem

  const { name, label, from, step } = slowest
  const entries = plural(lastIndex - Math.max(from, oldest.firstIndex) + 1, 'entry', 'entries')
  const bytes = bytesText(segments.reduce((sum, segment) => sum + segment.bytes, 0))
  return { ...problem, name, message: `${problem.message} The log keeps ${entries} (${bytes}) for ${label}. ${step}` }
}
