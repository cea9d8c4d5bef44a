// What the consumer owes, computed from the appends, the calls that moved it, and what its sink has accepted.

/** Whether an entry must be delivered, may be delivered, or must not be delivered. */
export type Debt = 'owed' | 'optional' | 'settled'

export interface Item {
  readonly id: number
  readonly index: number
  readonly key: string | undefined
  readonly timestamp: number
  /** Its `entryId()`, once the append has resolved. */
  position?: string | undefined
  debt: Debt
  /** What holds if the process ends now, without storing anything. */
  debtAfterCrash: Debt
  /** Counts the changes of `debt`. */
  version: number
}

export class Ledger {
  /** By index minus one. Includes the entries that were deleted from the start of the log. */
  readonly items: Item[] = []
  readonly truncated: Item[] = []

  get firstOwed(): Item | undefined {
    return this.items.find(({ debt }) => debt === 'owed')
  }

  add(key: string | undefined, timestamp: number): Item {
    const id = this.items.length + this.truncated.length
    const index = this.items.length + 1
    const item: Item = { id, index, key, timestamp, debt: 'owed', debtAfterCrash: 'owed', version: 0 }
    this.items.push(item)
    return item
  }

  truncateAfter(index: number): void {
    this.truncated.push(...this.items.splice(index))
  }

  /** A checkpoint can be written at any time, so a crash leaves either the old debt or the new one. */
  set(debt: Debt, applies: (item: Item) => boolean): void {
    for (const item of this.items.filter(applies)) {
      if (item.debt !== debt) item.version++
      if (item.debtAfterCrash !== debt) item.debtAfterCrash = 'optional'
      item.debt = debt
    }
  }

  mayMiss(applies: (item: Item) => boolean): void {
    this.set('optional', item => item.debt === 'owed' && applies(item))
  }

  mayRepeat(applies: (item: Item) => boolean): void {
    this.set('optional', item => item.debt === 'settled' && applies(item))
  }

  /** Only the hint remembers the entries that a run with `concurrency` has finished out of order. */
  mayDropHint(): void {
    const firstUnfinished = this.items.find(({ debt }) => debt !== 'settled')?.index ?? Infinity
    this.mayRepeat(({ index }) => index > firstUnfinished)
  }

  /** Makes a call that promises to store what was true when it began. */
  async storeBy(call: () => Promise<unknown>): Promise<void> {
    const versions = new Map(this.items.map(item => [item, item.version]))
    await call()
    for (const [item, version] of versions) if (item.version === version) item.debtAfterCrash = item.debt
  }

  /** A seek to this index is stored. What was delivered since may not be. */
  storeSeek(nextIndex: number): void {
    this.set('settled', ({ index }) => index < nextIndex)
    for (const item of this.items) if (item.index < nextIndex || item.debt === 'owed') item.debtAfterCrash = item.debt
  }

  loseUnstored(): void {
    this.set('optional', ({ debtAfterCrash }) => debtAfterCrash === 'optional')
  }
}
