import { checkedConsumers, logProblems } from '../api/health.js'
import { stoppedStatus, storedViewFailure, summarizeError, withOldestRetry } from '../checkpoints/status.js'
import type { ReportedConsumer } from '../codec/metadata/health-block.js'
import { holdKind } from '../common/hold-kind.js'
import { internalsOf } from '../common/internals.js'
import { isClosing } from '../common/status.js'
import type { ConsumerInfo } from '../common/types/consumers.js'
import type { WalBase } from '../common/types/log.js'
import type { Problem } from '../common/types/reports.js'
import { MaxBytesError } from '../engine/writing/errors.js'
import type { DescribeHealth } from '../segments/writing/health-writer.js'
import { systemClock } from '../util/clock.js'
import { printable } from '../util/printable.js'

const MESSAGE_MAX_LENGTH = 700

/** Gives a `HealthWriter` its reports. */
export function describeHealth(wal: WalBase<unknown>): DescribeHealth {
  let sinceByProblem = new Map<string, number | undefined>()
  let awaitedIndex: number | undefined

  /** A disk that hangs can leave the event loop free, and still accept a report into the page cache. */
  function isWriteStuck(): boolean {
    const before = awaitedIndex
    awaitedIndex = wal.status === 'open' && wal.lastIndex > wal.committedIndex ? wal.committedIndex + 1 : undefined
    return awaitedIndex !== undefined && awaitedIndex === before
  }

  /** A problem that does not know when it began is as old as its first report. */
  function withSince(problem: Problem): Problem {
    const since = Math.min(problem.since ?? systemClock.now(), sinceByProblem.get(keyOf(problem)) ?? Infinity)
    return { ...problem, since, message: shortMessage(problem) }
  }

  function current(): ReturnType<DescribeHealth['current']> {
    if (isClosing(wal) || isWriteStuck()) return undefined
    const infos = checkedConsumers(wal).map(withStorableError)
    const problems = logProblems(wal, infos).map(withSince)
    sinceByProblem = new Map(problems.map(problem => [keyOf(problem), problem.since]))
    const isIdle = wal.status === 'open' && awaitedIndex === undefined && problems.length === 0 && !infos.some(hasWork)
    const consumers = infos
      .map(withOldestRetry)
      .map(reported)
      .sort((a, b) => Number('error' in b) - Number('error' in a))
    const isAtLimit = internalsOf(wal)?.log.writer?.pauseError?.cause instanceof MaxBytesError
    const fullFrom = isAtLimit ? wal.firstIndex : undefined
    return { health: { status: wal.status, fullFrom, problems, consumers }, isIdle }
  }

  return { current, stalledHolds: () => internalsOf(wal)?.log.retention?.problems().map(withSince) ?? [] }
}

/** The advice for a full log loses only whole sentences, so that no step is left without its condition. */
function shortMessage({ kind, message }: Problem): string {
  const hasSteps = message.length > MESSAGE_MAX_LENGTH && ['max-bytes', 'disk-full', 'hold'].includes(kind)
  const end = hasSteps ? message.lastIndexOf('. ', MESSAGE_MAX_LENGTH - 1) + 1 : 0
  return printable(message.slice(0, end || undefined), MESSAGE_MAX_LENGTH)
}

/** The report is stored in the log's directory, so it says no more about a view's failure than its checkpoint does. */
function withStorableError(info: ConsumerInfo): ConsumerInfo {
  const { name, error, failedIndex: index, since } = info
  if (holdKind(name) !== 'view' || info.state !== 'stopped' || since === undefined) return info
  return { ...info, ...stoppedStatus(storedViewFailure({ error, index }, since)) }
}

function keyOf({ kind, name }: Problem): string {
  return `${kind} ${name}`
}

function hasWork({ state, lagEntries }: ConsumerInfo): boolean {
  return state === 'retrying' || (state === 'running' && lagEntries > 0)
}

/** Keeps only the message of an error, as a checkpoint does. Its properties can hold a request with its credentials. */
function reported({ error, retries, ...consumer }: ConsumerInfo): ReportedConsumer {
  return error === undefined ? consumer : { ...consumer, error: summarizeError(error).message }
}
