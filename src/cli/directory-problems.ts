// What `info` learns from the disk of a log, and not from its writer's report.

import type { Problem } from '../core/types/reports.js'
import { needsRepair } from '../extensions/admin/findings.js'
import type { WalInspection } from '../extensions/admin/inspect.js'
import { FULL_BELOW_BYTES } from '../extensions/admin/outside-health.js'
import { absolutePath } from '../file-system/absolute-path.js'
import { nodeFileSystem } from '../file-system/node.js'
import { examineLog } from '../integrity/examine.js'
import type { HoldReport } from '../log/hold-advice.js'
import { bytesText } from '../util/byte-size.js'
import type { StoredLog } from './stored-log.js'
import { plural } from './text.js'

/** Returns `known`, and what would make a start of the writer fail. It names the reader that holds a full disk. */
export async function withDirectoryProblems(
  stored: StoredLog,
  log: WalInspection,
  known: readonly Problem[],
): Promise<Problem[]> {
  const directory = stored.location
  // A writer that reports knows better whether its writes fit.
  const isWriting = log.writer.state !== 'closed' && !known.some(({ kind }) => CANNOT_WRITE.includes(kind))
  const problems = [
    ...known,
    ...(isWriting ? [] : await fullDiskProblems(directory)),
    ...(log.writer.state === 'crashed' ? await recoveryProblems(directory, log) : []),
  ]
  const lacksSpace = ({ kind }: Problem) => LACKS_SPACE.includes(kind)
  const holds = problems.some(lacksSpace) ? await stored.holds!() : []
  return problems.map(problem => (lacksSpace(problem) ? withHold(problem, log, holds) : problem))
}

const CANNOT_WRITE: readonly Problem['kind'][] = ['crashed', 'silent', 'failed']
const LACKS_SPACE: readonly Problem['kind'][] = ['disk-full', 'paused']

async function fullDiskProblems(directory: string): Promise<Problem[]> {
  const freeBytes = (await nodeFileSystem.freeBytes?.(directory)) ?? Infinity
  if (freeBytes >= FULL_BELOW_BYTES) return []
  return [{ kind: 'disk-full', message: `The disk has only ${bytesText(freeBytes)} free.` }]
}

/** Recovery reads the newest segment, and refuses to discard durable entries. */
async function recoveryProblems(directory: string, { segments }: WalInspection): Promise<Problem[]> {
  const newest = segments.at(-1)
  if (newest === undefined) return []
  const { report } = await examineLog(nodeFileSystem, absolutePath(directory, undefined), {}, newest.path)
  return report.findings.filter(needsRepair).map(({ message }) => ({ kind: 'corrupt', message }))
}

/** Retention and `trim` delete whole segments, oldest first, so the slowest reader of that one holds all the space. */
function withHold(problem: Problem, { segments, lastIndex }: WalInspection, holds: readonly HoldReport[]): Problem {
  const [oldest] = segments
  // Between two saves, the hold of a view lags on purpose. An event store is no reader that could catch up.
  const slowest = holds.find(({ kind }) => kind !== 'event-store' && (oldest?.sealed || kind !== 'view'))
  if (oldest === undefined || slowest === undefined || slowest.from > oldest.lastIndex) return problem
  // Another program has filled the disk of a log that is this small.
  if (!oldest.sealed && oldest.bytes < FULL_BELOW_BYTES) return problem

  const { name, label, from, step } = slowest
  const entries = plural(lastIndex - Math.max(from, oldest.firstIndex) + 1, 'entry', 'entries')
  const bytes = bytesText(segments.reduce((sum, segment) => sum + segment.bytes, 0))
  return { ...problem, name, message: `${problem.message} The log keeps ${entries} (${bytes}) for ${label}. ${step}` }
}
