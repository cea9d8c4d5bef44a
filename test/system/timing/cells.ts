import { range } from '../../helpers/log-fixture.js'
import { IS_SOAK } from '../../helpers/tier.js'

/** `quick` is a small sample, which `npm run test:changed` runs too. */
export type Tier = 'quick' | 'long'

/** WALRUS_SOAK multiplies the long tier's samples by this, which exhausts all but the largest tables. */
const SOAK_FACTOR = 30

type Axes = Record<string, readonly unknown[]>
export type CellOf<A extends Axes> = { [Name in keyof A]: A[Name][number] }

/** Every combination of one value from each axis. */
export function product<const A extends Axes>(axes: A): CellOf<A>[] {
  let cells = [{}]
  for (const [name, values] of Object.entries(axes))
    cells = cells.flatMap(cell => values.map(value => ({ ...cell, [name]: value })))
  return cells as CellOf<A>[]
}

/** The rows of a table, as an axis. */
export const namesOf = <T extends object>(table: T) => Object.keys(table) as (keyof T & string)[]

/**
 * Selects `counts[tier]` cells, the same in every run. A fraction is the chance of one more. A stride could fall in step
 * with an axis and miss one of its values, so this hashes. Tests that pass another `salt` select other cells.
 */
export function sample<T>(cells: T[], tier: Tier, counts: Record<Tier, number>, salt: string): T[] {
  const seed = [...`${tier}${salt}`].reduce((hash, letter) => mix(hash + letter.charCodeAt(0)), 0)
  const count = Math.floor((IS_SOAK ? SOAK_FACTOR * counts.long : counts[tier]) + seed / 2 ** 32)
  return count >= cells.length ? cells : range(1, count).map(i => cells[mix(seed + i) % cells.length]!)
}

function mix(value: number): number {
  const once = Math.imul(value ^ (value >>> 16), 0x45d9f3b)
  const twice = Math.imul(once ^ (once >>> 16), 0x45d9f3b)
  return (twice ^ (twice >>> 16)) >>> 0
}

/** Checks one cell after the other, and names the first that fails. */
export async function checkEach<T>(cells: T[], check: (cell: T) => Promise<void>): Promise<void> {
  if (cells.length === 0) throw new Error('The sample is empty, so this test would check nothing.')
  for (const cell of cells) {
    await check(cell).catch((error: Error) => {
      error.message = `${JSON.stringify(cell)}: ${error.message}`
      throw error
    })
  }
}
