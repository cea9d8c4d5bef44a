import { expect } from 'vitest'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'

export const FORMATS = ['binary', 'ndjson'] as const

/**
 * Writes entries 1 to 12 in four sealed segments. Keys alternate between 'odd' and 'even'. Entry 1
 * comes from producer 'idle' and entry 2 from 'deleted', which is deleted after entry 12. The others come from 'busy'.
 * Each sequence equals the index.
 */
export async function writeHistory(wal: Wal<string>): Promise<void> {
  for (let index = 1; index <= 12; index++) {
    const producer = { id: ['idle', 'deleted'][index - 1] ?? 'busy', sequence: index }
    await wal.append(`<entry ${index}>`, { key: index % 2 === 0 ? 'even' : 'odd', producer })
    if (index % 3 === 0) await wal.rotate()
  }
  await wal.deleteProducer('deleted')
}

export async function sequences(wal: WalFollower<unknown>): Promise<Record<string, number>> {
  return Object.fromEntries((await wal.producers()).map(({ id, sequence }) => [id, Number(sequence)]))
}

/** Checks every answer of the key index against a full scan. */
export async function expectIndexMatchesScan(wal: WalFollower<string>): Promise<void> {
  const entries = await wal.replay({ skipGaps: true }).toArray()
  const keys = [...new Set(entries.flatMap(({ key }) => key ?? []))].sort()
  for (const key of new Set([...keys, 'odd', 'even', 'absent'])) {
    const expected = entries.filter(entry => entry.key === key)
    expect(await wal.replay({ key, skipGaps: true }).toArray()).toEqual(expected)
    expect(await wal.version(key)).toBe(expected.at(-1)?.version ?? 0)
  }
  expect(await wal.keys().toArray()).toEqual(keys)
}
