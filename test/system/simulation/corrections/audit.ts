import { isDeepStrictEqual } from 'node:util'
import type { Entry, Wal } from '../../../../src/index.js'
import type { Run } from '../run.js'
import { ACCOUNTS, type Row } from './exports.js'

/** The state of the view: the cents of each account, after the entry with this index. */
export interface Totals {
  index: number
  cents: number[]
}

interface Stored {
  index: number
  version: number
  data: Row
}

/** Records what the imports have offered and finished. Checks each durable entry once, and the views, against that. */
export class Audit {
  readonly #run: Run
  readonly #offered: Row[] = []
  /** The highest revision of each id in the imports that have finished. */
  readonly #acknowledged = new Map<string, Row>()
  readonly #history: Stored[] = []
  readonly #newest = new Map<string, Stored>()

  constructor(run: Run) {
    this.#run = run
  }

  get lastIndex(): number {
    return this.#history.length
  }

  offer(rows: readonly Row[]): void {
    this.#offered.push(...rows)
  }

  acknowledge(rows: readonly Row[]): void {
    for (const row of rows)
      if (row.revision > (this.#acknowledged.get(row.id)?.revision ?? 0)) this.#acknowledged.set(row.id, row)
  }

  forgetAcknowledged(): void {
    this.#acknowledged.clear()
  }

  async catchUp(wal: Wal<Row>): Promise<void> {
    if (wal.lastIndex < this.lastIndex) this.#run.alarm('corrections:lost-durable-entry', `entry ${this.lastIndex}`)
    const to = wal.durableIndex
    if (to <= this.lastIndex) return
    for await (const entry of wal.replay({ from: this.lastIndex + 1, to }))
      if (entry.index > this.lastIndex) this.#add(entry)
  }

  #add({ index, version, data, headers, replaces }: Entry<Row>): void {
    const alarm = (name: string) => this.#run.alarm(`corrections:${name}`, `entry ${index}: ${JSON.stringify(data)}`)
    const previous = this.#newest.get(data.id)
    const stored = { index, version: (previous?.version ?? 0) + 1, data }
    const replaced = replaces && { index: replaces.index, version: replaces.version, data: replaces.data }

    if (!this.#offered.some(row => row.id === data.id && isDeepStrictEqual(row, data))) alarm('unknown-row')
    if (previous !== undefined && version === 1) alarm('id-stored-twice')
    else if (previous !== undefined && data.revision <= previous.data.revision) alarm('older-revision-wins')
    else if (version !== stored.version) alarm('wrong-version')
    else if (!isDeepStrictEqual(replaced, previous)) alarm('wrong-replaces')
    if (headers !== undefined) alarm('visible-header')

    this.#history.push(stored)
    this.#newest.set(data.id, stored)
  }

  /** Call it when all entries are checked. A row may be newer than acknowledged, if its import has not finished. */
  checkAcknowledged(): void {
    for (const { id, revision } of this.#acknowledged.values()) {
      const found = this.#newest.get(id)?.data.revision ?? 0
      if (found < revision) this.#run.alarm('corrections:lost-row', `${id} has revision ${found} of ${revision}`)
    }
  }

  checkTotals({ index, cents }: Totals): void {
    const expected = totalsOf(this.#liveAt(index).map(({ data }) => data))
    if (!isDeepStrictEqual(cents, expected))
      this.#run.alarm('corrections:wrong-totals', `${cents} instead of ${expected} at entry ${index}`)
  }

  /** Call it when every import has finished. This expectation takes nothing from the log. */
  checkFinalTotals({ cents }: Totals): void {
    const expected = totalsOf([...this.#acknowledged.values()])
    if (!isDeepStrictEqual(cents, expected))
      this.#run.alarm('corrections:wrong-totals', `${cents} instead of ${expected} at the end`)
  }

  /** `indexes` are the entries that the read model has applied up to `index`, and has not undone. */
  checkTable(index: number, indexes: readonly number[]): void {
    const expected = this.#liveAt(index).map(stored => stored.index)
    if (!isDeepStrictEqual(new Set(indexes), new Set(expected)) || indexes.length !== expected.length)
      this.#run.alarm('corrections:wrong-table', `${indexes.length} rows for ${expected.length} ids at entry ${index}`)
  }

  #liveAt(index: number): Stored[] {
    return [...new Map(this.#history.slice(0, index).map(stored => [stored.data.id, stored])).values()]
  }
}

export function totalsOf(rows: readonly Row[]): number[] {
  const totals = Array<number>(ACCOUNTS).fill(0)
  for (const { account, cents } of rows) totals[account]! += cents
  return totals
}
