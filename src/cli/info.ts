import { join, resolve } from 'node:path'
import { inspectWal, type WalInspection } from '../admin/inspect.js'
import type { ConsumerInfo } from '../core/types.js'
import { isWithinSight } from '../file-system/lock-owner.js'
import { type LockOwner, readLockOwner } from '../file-system/lock-text.js'
import { hostName } from '../file-system/node/this-machine.js'
import { nodeFileSystem } from '../file-system/node.js'
import { LOCK_NAME } from '../segments/model/name.js'
import { colors } from './colors.js'
import { print, tableText } from './print.js'
import type { Context } from './run.js'
import { bytesText, countText, plural, timeText } from './text.js'

/** Segments above this number are summed up in the middle. */
const SHOWN_SEGMENTS = 20

/** `walrus info`: what a log is, as its files say. */
export async function run([directory]: [string], { json }: { json?: boolean }, context: Context): Promise<void> {
  const found = await inspectWal(directory)
  const holder = await lastHolder(join(resolve(directory), LOCK_NAME))
  if (json) return print(`${JSON.stringify(found, undefined, 2)}\n`, context)
  const bytes = found.segments.reduce((sum, segment) => sum + segment.bytes, 0)
  const rows = [
    ['entries', rangeText(found)],
    ['durable', durableText(found)],
    ['size', `${bytesText(bytes)} in ${plural(found.segments.length, 'segment')}`],
    ['times', timesText(found)],
    ['format', `${found.format}, version ${found.version}, encoding ${found.encoding}`],
    ['writer', writerText(found, holder)],
  ]
  const { dim } = colors()
  await print(rows.map(([name = '', value = '']) => `${dim(name.padEnd(8))} ${value}\n`).join(''), context)
  await print(segmentsText(found), context)
  if (found.consumers.length > 0) await print(`\n${consumersText(found)}`, context)
}

function rangeText({ firstIndex, lastIndex }: WalInspection): string {
  if (lastIndex < firstIndex) return `none; the next one is ${countText(firstIndex)}`
  return `${countText(lastIndex - firstIndex + 1)}, ${countText(firstIndex)} to ${countText(lastIndex)}`
}

function timesText({ segments }: WalInspection): string {
  const first = segments.find(({ firstTimestamp }) => firstTimestamp !== undefined)?.firstTimestamp
  const last = segments.findLast(({ lastTimestamp }) => lastTimestamp !== undefined)?.lastTimestamp
  return first === undefined ? 'none known' : `${timeText(first)} to ${timeText(last)}`
}

function durableText({ durableIndex, lastIndex }: WalInspection): string {
  const through = `through ${countText(durableIndex)}`
  if (durableIndex >= lastIndex) return through
  const open = plural(lastIndex - durableIndex, 'entry', 'entries')
  return `${through}; ${open} behind it that a power cut could still take`
}

/** Who has left its name in the lock's file; an empty one says that the log was closed. */
async function lastHolder(path: string): Promise<LockOwner | undefined> {
  const found = await nodeFileSystem.stat(path)
  return found?.kind === 'file' && found.size > 0 ? readLockOwner(nodeFileSystem, path) : undefined
}

/** Whether it lives is seen by its process, which is to be seen on this machine, or in its container, only. */
function writerText({ lockedBy }: WalInspection, holder: LockOwner | undefined): string {
  if (lockedBy !== undefined && isWithinSight(holder ?? lockedBy))
    return `process ${lockedBy.pid} on ${lockedBy.host}, alive`
  if (lockedBy !== undefined) {
    const place = lockedBy.host === hostName() ? 'its container' : lockedBy.host
    return `process ${lockedBy.pid} on ${lockedBy.host}; whether it is alive only ${place} can tell`
  }
  if (holder === undefined) return 'none'
  return `none; process ${holder.pid} on ${holder.host} ended without closing it, the next opening recovers it`
}

function segmentsText({ segments }: WalInspection): string {
  const half = SHOWN_SEGMENTS / 2
  const shown = segments.length <= SHOWN_SEGMENTS ? segments : [...segments.slice(0, half), ...segments.slice(-half)]
  const rows = shown.map(({ id, firstIndex, lastIndex, entries, bytes, sealed, lastTimestamp }) => [
    String(id),
    countText(firstIndex),
    lastIndex < firstIndex ? '-' : countText(lastIndex),
    countText(entries),
    bytesText(bytes),
    sealed ? 'sealed' : 'active',
    timeText(lastTimestamp),
  ])
  const head = ['segment', 'first', 'last', 'entries', 'size', 'state', 'last entry at']
  const left = segments.length - shown.length
  if (left > 0) rows.splice(half, 0, ['...', ...head.slice(1).fill('')])
  const between = left > 0 ? `(${plural(left, 'segment')} in between not shown: --json lists all)\n` : ''
  return `\n${tableText(head, rows, [0, 1, 2, 3, 4])}${between}`
}

/** The stored places of consumers, as a table. */
export function consumersText(log: Pick<WalInspection, 'consumers' | 'firstIndex' | 'lastIndex' | 'lockedBy'>): string {
  const rows = log.consumers.map(consumer => [
    consumer.name,
    countText(consumer.checkpointIndex),
    countText(consumer.lagEntries),
    bytesText(consumer.heldBytes),
    stateText(consumer, log),
  ])
  return tableText(['consumer', 'processed', 'lag', 'held', 'state'], rows, [1, 2, 3])
}

/** What its place says: whether somebody reads under that name is known only to the process that does. */
function stateText(
  { checkpointIndex, lagEntries, error }: ConsumerInfo,
  { firstIndex, lastIndex, lockedBy }: Pick<WalInspection, 'firstIndex' | 'lastIndex' | 'lockedBy'>,
): string {
  if (error !== undefined) return 'its place is of no use: seek it'
  if (checkpointIndex > lastIndex && lockedBy === undefined) return 'ahead of the log: seek it'
  if (checkpointIndex > 0 && checkpointIndex < firstIndex - 1) return 'overtaken: seek it'
  return lagEntries === 0 ? 'up to date' : 'behind'
}
