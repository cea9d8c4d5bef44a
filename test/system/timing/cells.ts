import { IS_SOAK } from '../../helpers/tier.js'

/** `quick` is `npm test`. With WALRUS_SOAK, either one runs every cell. */
export type Tier = 'quick' | 'long'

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

export const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, i) => first + i)

/**
 * Selects about `counts[tier]` cells, the same in every run. A stride could fall in step with an axis and miss one of its
 * values, so this hashes the position. Tests that pass another `salt` select other cells.
 */
export function sample<T>(cells: T[], tier: Tier, counts: Record<Tier, number>, salt = ''): T[] {
  if (IS_SOAK) return cells
  const seed = [...`${tier}${salt}`].reduce((hash, letter) => mix(hash + letter.charCodeAt(0)), 0)
  return cells.filter((_, i) => mix(seed + i) / 2 ** 32 < counts[tier] / cells.length)
}

function mix(value: number): number {
  const once = Math.imul(value ^ (value >>> 16), 0x45d9f3b)
  const twice = Math.imul(once ^ (once >>> 16), 0x45d9f3b)
  return (twice ^ (twice >>> 16)) >>> 0
}

/** Checks one cell after the other, and names the first that fails. */
export async function checkEach<T>(cells: T[], check: (cell: T) => Promise<void>): Promise<void> {
  for (const cell of cells) {
    await check(cell).catch((error: Error) => {
      error.message = `${JSON.stringify(cell)}: ${error.message}`
      throw error
    })
  }
}
