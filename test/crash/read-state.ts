import assert from 'node:assert/strict'
import { internalsOf } from '../../src/core/internals.js'
import type { Entry, WalReader } from '../../src/core/types.js'
import { firstVersionOf, type LogState, type ModelEntry } from './oracle.js'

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
  firstVersion,
}: Entry<string>): ModelEntry {
  return {
    index,
    term,
    timestamp,
    data,
    transactionId,
    headers: headers && JSON.stringify(headers),
    key,
    version,
    firstVersion,
  }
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

/** The checksum that a workload stores with a batch. Some batches of 'main' have none, like a direct append. */
export function batchChecksumOf({ id, sequence }: { id: string; sequence: bigint }): number | undefined {
  return id === 'main' && sequence % 3n === 1n ? undefined : 0xffff_ffff - Number(sequence)
}

/** Checks that each sequence has kept its own checksum, and that an empty batch has none. */
export async function checkBatchChecksums(wal: WalReader<string>): Promise<void> {
  const { log } = internalsOf(wal)!
  const states = await log.keyIndex.query(() => [...log.keyIndex.producersAt(log.committedIndex).values()])
  for (const state of states) {
    const expected = state.isEmpty ? undefined : batchChecksumOf(state)
    assert.equal(state.batchChecksum, expected, `wrong checksum of ${state.id}@${state.sequence}`)
  }
}

async function checkKeyIndex(wal: WalReader<string>, entries: readonly ModelEntry[]): Promise<void> {
  const isLive = ({ key, version }: ModelEntry) => version! >= firstVersionOf(entries, key)
  const newest = new Map(entries.flatMap(entry => (entry.key === undefined ? [] : [[entry.key, entry]])))
  assert.deepEqual(await wal.keys().toArray(), [...newest.keys()].filter(key => isLive(newest.get(key)!)).sort())
  for (const key of KEYS) {
    const stored = entries.filter(entry => entry.key === key)
    const last = stored.at(-1)?.version ?? 0
    assert.equal(await wal.version(key), last)
    if (stored.length === 0) continue
    const versions = stored.map(({ version }) => version)
    assert(
      versions.every((version, i) => version === versions[0]! + i),
      `versions are not consecutive: ${versions}`,
    )
    const firstVersion = firstVersionOf(stored, key)
    const isComplete = versions[0]! <= firstVersion
    assert.deepEqual(await wal.versions(key), { first: Math.max(versions[0]!, firstVersion), last })
    const found = await wal.replay({ key, ...(!isComplete && { from: 'start' }) }).toArray()
    assert.deepEqual(
      found.map(({ index, version }) => ({ index, version })),
      stored.filter(({ version }) => version! >= firstVersion).map(({ index, version }) => ({ index, version })),
    )
    if (isComplete) continue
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
