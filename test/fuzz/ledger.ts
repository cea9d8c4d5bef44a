import { readFileSync, writeSync } from 'node:fs'
import type { Change, LogState } from '../crash/oracle.js'
import { Oracle } from '../crash/oracle.js'
import { dataOf, nameIn } from './data.js'

/** A line of what a process that may be killed says of itself; written before and after each call that changes the log. */
export type Line = { id: number } & (
  | { change: Change }
  | { refused: true }
  | { settled: true }
  | { headMayAdvance: true }
  | { base: LogState }
)

export function say(fd: number, line: Line): void {
  const text = `${JSON.stringify(line, (key, value) => (key === 'data' ? brief(value) : value))}\n`
  if (writeSync(fd, text) < text.length) throw new Error('the ledger has met a limit')
}

/** What may be found after the death of the process that wrote the ledger, in a log that held `state` when it was opened. */
export function oracleOf(path: string, state: LogState, headMayAdvance: boolean): Oracle {
  const text = readFileSync(path, 'utf8')
  const lines = text
    .slice(0, text.lastIndexOf('\n') + 1)
    .split('\n')
    .filter(Boolean)
    .map(line => JSON.parse(line) as Line)
  const refused = new Set(lines.filter(line => 'refused' in line).map(({ id }) => id))
  let oracle = new Oracle(state, headMayAdvance)
  const numbers = new Map<number, number>()
  for (const line of lines) {
    if ('change' in line && !refused.has(line.id)) numbers.set(line.id, oracle.accept(revived(line.change)))
    // It was closed and opened again, and checked what it found.
    if ('base' in line) oracle = new Oracle({ ...line.base, entries: revivedEntries(line.base) }, headMayAdvance)
    const number = numbers.get(line.id)
    if ('floats' in line) oracle.headMayAdvance = true
    if ('settled' in line && number !== undefined) oracle.settle(number, { durable: false })
  }
  return oracle
}

/** A limit on the size of files must not meet the ledger first. */
function brief(data: string): string {
  return `${nameIn(data)}${data.length}`
}

function unabridged(text: string): string {
  const name = nameIn(text)
  return dataOf(name, Number(text.slice(name.length)))
}

/** JSON leaves out what is undefined. */
function revived(change: Change): Change {
  if (change.kind !== 'append') return change
  return { kind: 'append', entries: revivedEntries(change) }
}

function revivedEntries({ entries }: Pick<LogState, 'entries'>): LogState['entries'] {
  return entries.map(entry => ({ ...entry, data: unabridged(entry.data), transactionId: entry.transactionId }))
}
