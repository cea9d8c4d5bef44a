import { openWal } from 'walrus-wal'
import type { Progress } from './ledger.js'
import { type Label, parseLabel } from './payload.js'

export interface Verified {
  firstIndex: number
  lastIndex: number
  /** Entries that were read and compared. */
  entries: number
  /** Whether openWal() ran recovery. */
  recovered: boolean
}

/** Opens the log, which a writer killed early may not have created, and throws if it contradicts the ledger. */
export async function verifyLog(
  directory: string,
  seed: number,
  rounds: ReadonlyMap<number, Progress>,
  format: 'binary' | 'ndjson' = 'binary',
): Promise<Verified> {
  await using wal = await openWal(directory, { format })
  const { firstIndex, lastIndex, recoveryReport } = wal
  assertNothingLost(rounds, firstIndex, lastIndex)
  let next = firstIndex
  let before: Label | undefined
  for await (const { index, data } of wal.replay()) {
    const label = parseLabel(data)
    if (index !== next) throw new Error(`entry ${next} is missing: ${index} follows`)
    if (label === undefined)
      throw new Error(`entry ${index} is not what was written: ${data.toString('latin1', 0, 60)}`)
    if (label.seed !== seed || label.index !== index) throw new Error(`entry ${index} was written as ${label.index}`)
    assertWritten(label, rounds)
    assertAtomicBatch(label, before, lastIndex)
    before = label
    next++
  }
  if (next !== lastIndex + 1) throw new Error(`replay ended at ${next - 1}, but lastIndex is ${lastIndex}`)
  return { firstIndex, lastIndex, entries: next - firstIndex, recovered: !recoveryReport.clean }
}

function assertNothingLost(rounds: ReadonlyMap<number, Progress>, firstIndex: number, lastIndex: number): void {
  const highest = (kind: keyof Progress) => Math.max(0, ...[...rounds.values()].map(progress => progress[kind]))
  const acknowledged = highest('acknowledged')
  if (lastIndex < acknowledged) throw new Error(`the log ends at ${lastIndex}; ${acknowledged} had been acknowledged`)
  const truncated = Math.max(1, highest('truncated'))
  const truncating = Math.max(1, highest('truncating'))
  if (firstIndex < truncated || firstIndex > truncating) {
    throw new Error(
      `the log begins at ${firstIndex}; truncation was acknowledged to ${truncated} and requested to ${truncating}`,
    )
  }
}

/** Checks that the round of an entry appended this index, and that no other round had the index acknowledged. */
function assertWritten({ round, index }: Label, rounds: ReadonlyMap<number, Progress>): void {
  const progress = rounds.get(round)
  if (progress === undefined || index <= progress.opened || index > progress.attempted) {
    throw new Error(`entry ${index} was never written in round ${round}: ${JSON.stringify(progress)}`)
  }
  for (const [other, { opened, acknowledged }] of rounds) {
    const replaced = other > round && index > opened && index <= acknowledged
    const lost = other < round && index <= acknowledged
    if (replaced || lost)
      throw new Error(`entry ${index} is from round ${round}, but was acknowledged in round ${other}`)
  }
}

/** An entry must continue the previous batch, or start a new one after the previous one is complete. */
function assertAtomicBatch(label: Label, before: Label | undefined, lastIndex: number): void {
  const batchLast = batchEnd(label)
  if (batchLast > lastIndex) throw new Error(`the batch ${label.batchFirst}-${batchLast} ends at ${lastIndex}`)
  // A head truncation may split the first batch.
  if (before === undefined) return
  const isOpen = before.index < batchEnd(before)
  const same = label.round === before.round && label.batchFirst === before.batchFirst && batchLast === batchEnd(before)
  if (isOpen && !same) throw new Error(`the batch ${before.batchFirst}-${batchEnd(before)} stops at ${before.index}`)
  if (!isOpen && label.batchFirst !== label.index) {
    throw new Error(`the batch ${label.batchFirst}-${batchLast} begins at ${label.index}`)
  }
}

function batchEnd({ batchFirst, batchCount }: Label): number {
  return batchFirst + batchCount - 1
}
