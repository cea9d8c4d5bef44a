import { readFileSync, writeSync } from 'node:fs'
import { type Change, type LogState, Oracle } from '../../helpers/model/oracle.js'
import { buildPayload, payloadName } from './data.js'

/** A line in the file where a process that may be killed records its changes and their outcomes. */
export type LedgerRecord =
  | { id: number; change: Change }
  | { id: number; outcome: 'rejected' | 'committed' }
  | { headMayAdvance: true }
  | { recovered: LogState }

/** Abbreviates payloads to name and length, so that the log reaches a file size limit before the ledger does. */
export function serialize(value: unknown): string {
  return JSON.stringify(value, (key, item) => (key === 'data' ? [payloadName(item), item.length] : item))
}

export function deserialize<T>(text: string): T {
  return JSON.parse(text, (key, item) => (key === 'data' ? buildPayload(item[0], item[1]) : item))
}

/** Returns false if the record did not fit. */
export function appendRecord(fd: number, record: LedgerRecord): boolean {
  const line = `${serialize(record)}\n`
  return writeSync(fd, line) === Buffer.byteLength(line)
}

function readRecords(path: string): LedgerRecord[] {
  // The last element is empty or a partial line.
  return readFileSync(path, 'utf8')
    .split('\n')
    .slice(0, -1)
    .map(deserialize<LedgerRecord>)
}

/** The highest `firstIndex` that the calls so far can have given a log without retention that initially contained `state`. */
export function highestFirstIndex(path: string, state: LogState): number {
  let highest = state.firstIndex
  for (const record of readRecords(path)) {
    if ('headMayAdvance' in record) return Infinity
    if (!('change' in record)) continue
    const { change } = record
    if (change.kind === 'truncateBefore') highest = Math.max(highest, change.index)
    if (change.kind === 'reset') highest = Math.max(highest, change.nextIndex)
  }
  return highest
}

/** Rebuilds the oracle of a dead process whose log initially contained `state`. */
export function replayLedger(path: string, state: LogState, headMayAdvance: boolean): Oracle {
  const records = readRecords(path)
  const rejected = new Set(
    records.flatMap(record => ('outcome' in record && record.outcome === 'rejected' ? record.id : [])),
  )
  const numbers = new Map<number, number>()
  let oracle = new Oracle(state, headMayAdvance)
  for (const record of records) {
    if ('recovered' in record) oracle = new Oracle(record.recovered, headMayAdvance)
    else if ('headMayAdvance' in record) oracle.releaseHead()
    else if (rejected.has(record.id)) continue
    else if ('change' in record) numbers.set(record.id, oracle.accept(record.change))
    else oracle.settle(numbers.get(record.id)!, { durable: false })
  }
  return oracle
}
