import { pipeline } from 'node:stream/promises'
import type { Entry, Wal } from '../../src/index.js'

export type Row = { id: string; cents: number; revision?: number | string | null }

export const correcting = { uniqueBy: ({ id }: Row) => id, newestBy: ({ revision }: Row) => revision }
export const row = (id: string, revision: Row['revision'], cents: number): Row => ({ id, revision, cents })

/** Entries 3 and 4 are corrections, and the right total is 307. */
export const CORRECTED = [row('a', 1, 100), row('b', 1, 7), row('a', 2, 200), row('a', 3, 300)]

export const summing = {
  initial: () => 0,
  evolve: (sum: number, { cents }: Row) => sum + cents,
  undo: (sum: number, { cents }: Row) => sum - cents,
}

export async function importRows(wal: Wal<Row>, rows: Row[], options: object = {}) {
  const stream = wal.writable({ ...correcting, ...options })
  await pipeline(rows, stream)
  return stream
}

export function totalOf(entries: readonly Entry<Row>[]): number {
  return entries.reduce((sum, { data, replaces }) => sum + data.cents - (replaces?.data.cents ?? 0), 0)
}
