// What `info` learns from the disk of a log, and not from its writer's report.

import { holdKind } from '../core/hold-kind.js'
import type { Problem } from '../core/types/reports.js'
import type { InspectedConsumer } from '../extensions/admin/consumer-report.js'
import { needsRepair } from '../extensions/admin/findings.js'
import type { WalInspection } from '../extensions/admin/inspect.js'
import { absolutePath } from '../file-system/absolute-path.js'
import { nodeFileSystem } from '../file-system/node.js'
import { examineLog } from '../integrity/examine.js'
import { bytesText } from '../util/byte-size.js'
import { plural } from './text.js'

/** A write that fails for lack of space is taken back, so a full disk can have some bytes free. */
const FULL_BELOW_BYTES = 1 << 20

/** Returns `known`, and what would make a start of the writer fail. It names the reader that holds a full disk. */
export async function withDirectoryProblems(
  directory: string,
  log: WalInspection,
  consumers: readonly InspectedConsumer[],
  known: readonly Problem[],
): Promise<Problem[]> {
  // A writer that reports knows better whether its writes fit.
  const isWriting = log.writer.state !== 'closed' && !known.some(({ kind }) => CANNOT_WRITE.includes(kind))
  const problems = [
    ...known,
    ...(isWriting ? [] : await fullDiskProblems(directory)),
    ...(log.writer.state === 'crashed' ? await recoveryProblems(directory, log) : []),
  ]
  return problems.map(problem => (LACKS_SPACE.includes(problem.kind) ? withHold(problem, log, consumers) : problem))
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
function withHold(problem: Problem, { segments }: WalInspection, consumers: readonly InspectedConsumer[]): Problem {
  const [oldest] = segments
  const [slowest] = consumers
    // Between two saves, the hold of a view lags on purpose.
    .filter(({ name, lagEntries }) => lagEntries > 0 && (oldest?.sealed || holdKind(name) !== 'view'))
    .sort((a, b) => a.checkpointIndex - b.checkpointIndex)
  if (oldest === undefined || slowest === undefined || slowest.checkpointIndex >= oldest.lastIndex) return problem
  // Another program has filled the disk of a log that is this small.
  if (!oldest.sealed && oldest.bytes < FULL_BELOW_BYTES) return problem

  const { name, lagEntries, heldBytes } = slowest
  const hold = `Consumer ${name} has yet to process ${plural(lagEntries, 'entry', 'entries')}, and so holds ${bytesText(heldBytes)}.`
  return { ...problem, name, message: `${hold} ${problem.message}` }
}
