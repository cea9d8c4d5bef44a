import { holdKind } from '../../common/hold-kind.js'
import type { Problem } from '../../common/types/reports.js'
import type { WalInspection } from '../../extensions/admin/inspect.js'
import {
  currentReport,
  knownConsumers,
  lastFullAt,
  lostViewProblems,
  outsideProblems,
} from '../../extensions/admin/outside-health.js'
import type { StreamInspection } from '../../extensions/jetstream/inspect.js'
import { bytesText } from '../../util/byte-size.js'
import { escapeControls } from '../../util/printable.js'
import { paint } from '../support/colors.js'
import { withDirectoryProblems } from '../support/directory-problems.js'
import { nextStep } from '../support/next-step.js'
import { print, printJson, tableText } from '../support/print.js'
import { type Context, Exit } from '../support/run.js'
import type { Inspection, StoredLog } from '../support/stored-log.js'
import { countText, linesText, plural, timeText } from '../support/text.js'
import { consumerReports, consumersText } from './consumers.js'

const MAX_SEGMENT_ROWS = 20

export async function run([stored]: [StoredLog], { json }: { json?: boolean }, context: Context): Promise<void> {
  const log = await stored.inspect()
  const consumers = await consumerReports(stored, log)
  const snapshots = await stored.snapshots()
  const report = await stored.writerReport()
  const unanswered = await stored.writerProblem?.()
  const readers = knownConsumers(log, report)
  const known = [
    ...(unanswered ? [unanswered] : []),
    ...outsideProblems(log.writer, report, readers),
    ...lostViewProblems(log, view => snapshots.findLast(snapshot => snapshot.view === view)?.index),
  ]
  const found = 'segments' in log ? await withDirectoryProblems(stored, log, report, known) : known
  const problems = found.map(problem => ({
    ...problem,
    next: stored.nextStep?.(problem) ?? nextStep(problem, consumers),
  }))
  const ok = problems.length === 0
  const health = { ok, reportedAt: currentReport(log.writer, report)?.at, problems }

  if (json) await printJson({ health, ...log, consumers, snapshots }, context)
  else await printText({ health, log, consumers, snapshots, fullAt: lastFullAt(log.writer, report) }, context)
  // No exit code means "restart me": the command cannot know whether that helps, and would fail a service that is starting.
  if (!ok) throw new Exit(3)
}

interface Info {
  health: { ok: boolean; reportedAt: number | undefined; problems: (Problem & { next: string })[] }
  log: Inspection
  consumers: Awaited<ReturnType<typeof consumerReports>>
  snapshots: Awaited<ReturnType<StoredLog['snapshots']>>
  fullAt: number | undefined
}

/** The verdict comes first, because monitors show the first line. The details come last, next to the prompt. */
async function printText(info: Info, context: Context): Promise<void> {
  const { health, log, consumers, snapshots } = info
  const storage = 'stream' in log ? streamFacts(log) : fileFacts(log)
  const verdict = verdictText(info)
  const facts = { health: verdict, entries: rangeText(log), ...storage, writer: writerText(log) }
  for (const [name, value] of Object.entries(facts))
    await print(`${paint('dim', name.padEnd(8))} ${escapeControls(value)}\n`, context)
  if ('segments' in log) await print(segmentsText(log), context)
  const named = new Set(
    health.problems.flatMap(({ kind, name }) => (kind === 'consumer' || kind === 'view' ? name : [])),
  )
  const listed = consumers.map(one => (one.error && named.has(one.name) ? { ...one, error: 'see below' } : one))
  if (listed.length > 0) await print(`\n${consumersText(listed)}`, context)
  const rows = snapshots.map(({ view, index, bytes }) => [view, countText(index), bytes ? bytesText(bytes) : '-'])
  if (rows.length > 0) await print(`\n${tableText(['view', 'snapshot', 'size'], rows, [1, 2])}`, context)
  for (const [i, { kind, since, message, next }] of health.problems.entries()) {
    const heading = since === undefined ? kind : `${kind}, since ${timeText(since)}`
    // Consecutive problems with the same next step share it.
    const step = health.problems[i + 1]?.next === next ? [] : [`  Next: ${next}`]
    await print(`\n${linesText([heading, `  ${message}`, ...step])}`, context)
  }
}

function verdictText({ health: { problems, reportedAt }, log: { writer }, consumers: all, fullAt }: Info): string {
  const names = problems.map(({ kind, name }) => (name === undefined ? kind : `${kind} ${name}`))
  if (names.length > 0) return `${plural(names.length, 'problem')}: ${[...new Set(names)].join(', ')}`
  const wasFull = fullAt === undefined ? '' : `; the log was full at ${timeText(fullAt)} (WAL_NO_SPACE)`
  if (writer.state === 'closed') return `no problem is recorded, but no writer is running${wasFull}`
  // With `concurrency`, a consumer counts as running while some of its keys fail.
  const retrying = all.filter(({ state, retryingKeys }) => state === 'retrying' || retryingKeys)
  const idle = all.filter(
    ({ name, state, lagEntries }) => state === 'idle' && lagEntries > 0 && holdKind(name) !== 'shipper',
  )
  const doubts = [...listText('retrying', retrying), ...listText('behind and not running', idle)]
  if (doubts.length > 0) return `ok so far; ${doubts.join('; ')}`
  return reportedAt === undefined ? 'ok so far; the writer has not reported yet' : 'ok'
}

function listText(label: string, [first, ...others]: readonly { name: string }[]): string[] {
  if (first === undefined) return []
  return [`${label}: ${first.name}${others.length > 0 ? ` and ${others.length} more` : ''}`]
}

function fileFacts(log: WalInspection) {
  return {
    durable: durableText(log),
    ...(log.compactedIndex !== undefined && { erased: `deletions through ${countText(log.compactedIndex)}` }),
    size: sizeText(log),
    times: timesText(log),
    format: `${log.format}, version ${log.version}, encoding ${log.encoding}`,
  }
}

function streamFacts({ encoding, stream: { name, bytes, maxBytes, cluster } }: StreamInspection) {
  const others = (cluster?.replicas ?? []).map(
    ({ name, current, offline }) => `${name} ${offline ? 'is offline' : current ? 'is current' : 'is behind'}`,
  )
  return {
    size: `${bytesText(bytes)} ${maxBytes === undefined ? 'without a limit' : `of at most ${bytesText(maxBytes)}`}`,
    format: `JetStream stream ${name}, encoding ${encoding}`,
    servers: others.length === 0 ? 'one, without replicas' : [`${cluster!.leader} leads`, ...others].join(', '),
  }
}

function rangeText(log: Inspection): string {
  const { firstIndex, lastIndex } = log
  if (lastIndex < firstIndex) return `0 (next index ${countText(firstIndex)})`
  let count = 0
  for (const part of 'segments' in log ? log.segments : [log])
    count += Math.max(0, part.lastIndex - Math.max(part.firstIndex, firstIndex) + 1)
  const lost = lastIndex - firstIndex + 1 - count
  const gaps = lost > 0 ? `, ${countText(lost)} lost in gaps` : ''
  return `${countText(count)} (${countText(firstIndex)} to ${countText(lastIndex)}${gaps})`
}

function sizeText({ segments }: WalInspection): string {
  const bytes = segments.reduce((sum, segment) => sum + segment.bytes, 0)
  const stored = segments.reduce((sum, segment) => sum + (segment.compressedBytes ?? segment.bytes), 0)
  const text = `${bytesText(stored)} in ${plural(segments.length, 'segment')}`
  return stored === bytes ? text : `${text} (${bytesText(bytes)} uncompressed)`
}

function timesText({ segments, firstIndex, lastIndex }: WalInspection): string {
  if (lastIndex < firstIndex) return 'none'
  const used = segments.filter(({ entries }) => entries > 0)
  return `${timeText(used[0]?.firstTimestamp)} to ${timeText(used.at(-1)?.lastTimestamp)}`
}

function durableText({ durableIndex, lastIndex }: WalInspection): string {
  const through = `through ${countText(durableIndex)}`
  return durableIndex >= lastIndex ? through : `${through}; unknown for ${countText(lastIndex - durableIndex)} more`
}

function writerText(log: Inspection): string {
  const { state, pid, host } = log.writer
  const owner = pid === undefined ? 'unknown process' : `process ${pid} on ${host}`
  return {
    closed: 'none',
    crashed: `none; ${owner} exited without closing the log, so the next open runs recovery`,
    open: `${owner}, alive`,
    paused: `${owner}, paused`,
    failed: `${owner}, failed`,
    unknown: `unknown; last opened by ${owner}`,
  }[state]
}

function segmentsText({ segments }: WalInspection): string {
  const head = ['segment', 'first', 'last', 'entries', 'size', 'state', 'latest time']
  const rows = segments.map(({ id, firstIndex, lastIndex, entries, bytes, compressedBytes, sealed, lastTimestamp }) => [
    String(id),
    countText(firstIndex),
    entries === 0 ? '-' : countText(lastIndex),
    countText(entries),
    bytesText(compressedBytes ?? bytes),
    compressedBytes !== undefined ? 'compressed' : sealed ? 'sealed' : 'active',
    entries === 0 ? '-' : timeText(lastTimestamp),
  ])
  const omitted = rows.length - MAX_SEGMENT_ROWS
  if (omitted > 0) rows.splice(MAX_SEGMENT_ROWS / 2, omitted, ['...', ...head.slice(1).fill('')])
  const footer = omitted > 0 ? `(${plural(omitted, 'segment')} omitted; use --json to list all)\n` : ''
  return `\n${tableText(head, rows, [0, 1, 2, 3, 4])}${footer}`
}
