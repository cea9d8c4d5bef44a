import assert from 'node:assert/strict'
import type { Entry, WalReader } from '../../src/core/types.js'
import type { LogState, ModelEntry } from './oracle.js'

/** The keys that workloads and fuzzer programs use. */
export const KEYS = ['a', 'ab', 'ö"\n', 'k'.repeat(255)]

export function toModelEntry({
  index,
  term,
  timestamp,
  data,
  transactionId,
  headers,
  key,
  version,
}: Entry<string>): ModelEntry {
  return { index, term, timestamp, data, transactionId, headers: headers && JSON.stringify(headers), key, version }
}

/** Reads the entries and producers of an idle log, and checks that its key index agrees with the entries. */
export async function readState(wal: WalReader<string>): Promise<LogState> {
  const { firstIndex } = wal
  try {
    const entries = (await wal.replay().toArray()).map(toModelEntry)
    await checkKeyIndex(wal, entries)
    const producers = (await wal.producers()).map(({ id, sequence }) => ({ index: 0, id, sequence: String(sequence) }))
    return { firstIndex: entries[0]?.index ?? wal.firstIndex, entries, producers }
  } catch (error) {
    // Retention ran between the reads.
    if (wal.firstIndex > firstIndex) return readState(wal)
    throw error
  }
}

async function checkKeyIndex(wal: WalReader<string>, entries: readonly ModelEntry[]): Promise<void> {
  const keys = [...new Set(entries.flatMap(entry => entry.key ?? []))].sort()
  assert.deepEqual(await wal.keys().toArray(), keys)
  for (const key of KEYS) {
    const expected = entries
      .filter(entry => entry.key === key)
      .map(({ index, version }) => ({ index, version: version! }))
    assert.equal(await wal.version(key), expected.at(-1)?.version ?? 0)
    if (expected.length === 0) continue
    const firstVersion = expected[0]!.version
    assert(
      expected.every(({ version }, i) => version === firstVersion + i),
      `versions are not consecutive: ${JSON.stringify(expected)}`,
    )
    const found = await wal.replay({ key, ...(firstVersion > 1 && { from: 'start' }) }).toArray()
    assert.deepEqual(
      found.map(({ index, version }) => ({ index, version })),
      expected,
    )
    if (firstVersion === 1) continue
    await wal
      .replay({ key })
      .next()
      .then(
        () => assert.fail('replayed a key without its first versions'),
        error => {
          if (error.code !== 'WAL_TRUNCATED') throw error
        },
      )
  }
}
