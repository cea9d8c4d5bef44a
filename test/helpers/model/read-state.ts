import assert from 'node:assert/strict'
import { isErased } from '../../../src/common/erased.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Entry } from '../../../src/common/types/entries.js'
import type { WalFollower } from '../../../src/common/types/log.js'
import { deletedEntries, firstVersionOf, type LogState, type ModelEntry } from './oracle.js'

/** The keys that workloads and fuzzer programs use. */
export const KEYS = ['a', 'ab', 'ö"\n', 'k'.repeat(255)]

/** The numbered producer of `importLines()`. Its checksum equals its sequence. */
export const IMPORTER = 'importer'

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
export async function readState(wal: WalFollower<string>): Promise<LogState> {
  const { firstIndex, status } = wal
  try {
    const { compactedIndex = 0 } = internalsOf(wal)!.log as { compactedIndex?: number }
    const entries = await readEntries(wal)
    const missed = deletedEntries(entries, compactedIndex).find(({ erased }) => !erased)
    assert(!missed, `entry ${missed?.index} is not erased, although compactedIndex is ${compactedIndex}`)
    await checkKeyIndex(wal, entries)
    const producers = (await wal.producers()).map(({ id, sequence }) => ({ index: 0, id, sequence: String(sequence) }))
    return { firstIndex: entries[0]?.index ?? wal.firstIndex, entries, producers }
  } catch (error) {
    // Retention ran between the reads, or took back a removal that found no space for the manifest.
    if (wal.firstIndex !== firstIndex) return readState(wal)
    // The log failed between the reads, and fell back to its durable entries.
    if (wal.status === 'failed' && status !== 'failed') return readState(wal)
    throw error
  }
}

/** The entries of a replay, and a stub for each index that it skips. */
async function readEntries(wal: WalFollower<string>): Promise<ModelEntry[]> {
  const count = wal.committedIndex - wal.firstIndex + 1
  const replayed = await wal.replay().toArray()
  if (replayed.length >= count) return replayed.map(toModelEntry)
  const indexes = new Set(replayed.map(({ index }) => index))
  const entries: ModelEntry[] = []
  const cursor = internalsOf(wal)!.log.cursor({ live: false, withErased: true })
  for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
    for (const entry of chunk as readonly Entry<string>[]) {
      const wasSkipped = !indexes.has(entry.index) && entry.index < (replayed.at(-1)?.index ?? 0)
      assert(isErased(entry) || !wasSkipped, `a replay skipped entry ${entry.index}`)
      entries.push(isErased(entry) ? { ...toModelEntry(entry), data: '', erased: true } : toModelEntry(entry))
    }
  }
  return entries
}

/** The checksum that a workload stores with a batch. Some batches of 'main' have none, like a direct append. */
export function batchChecksumOf({ id, sequence }: { id: string; sequence: bigint }): number | undefined {
  return id === 'main' && sequence % 3n === 1n ? undefined : 0xffff_ffff - Number(sequence)
}

/** Checks that each sequence has kept its own checksum, and that an empty batch has none. */
export async function checkBatchChecksums(wal: WalFollower<string>): Promise<void> {
  const { log } = internalsOf(wal)!
  const states = await log.keyIndex.query(() => [...log.keyIndex.producersAt(log.committedIndex).values()])
  for (const state of states) {
    const isNumbered = state.id === IMPORTER
    const expected = isNumbered ? Number(state.sequence) : state.isEmpty ? undefined : batchChecksumOf(state)
    assert.equal(
      isNumbered ? state.checksum : state.batchChecksum,
      expected,
      `wrong checksum of ${state.id}@${state.sequence}`,
    )
  }
}

async function checkKeyIndex(wal: WalFollower<string>, entries: readonly ModelEntry[]): Promise<void> {
  const isLive = ({ key, version }: ModelEntry) => version! >= firstVersionOf(entries, key)
  const newest = new Map(entries.flatMap(entry => (entry.key === undefined ? [] : [[entry.key, entry]])))
  assert.deepEqual(await wal.keys().toArray(), [...newest.keys()].filter(key => isLive(newest.get(key)!)).sort())
  for (const [key, { version }] of newest)
    if (!KEYS.includes(key)) assert.equal(await wal.version(key), version, `the index has another version of ${key}`)
  for (const key of KEYS) {
    const stored = entries.filter(entry => entry.key === key)
    const last = stored.at(-1)?.version ?? 0
    assert.equal(await wal.version(key), last)
    if (stored.length === 0) continue
    const readable = stored.filter(({ erased }) => !erased)
    const versions = readable.map(({ version }) => version)
    assert(
      versions.every((version, i) => version === versions[0]! + i),
      `versions are not consecutive: ${versions}`,
    )
    const firstVersion = firstVersionOf(stored, key)
    const oldest = stored.find(({ version }) => version! >= firstVersion)
    const isComplete = oldest === undefined || (oldest.version === firstVersion && !oldest.erased)
    assert.deepEqual(await wal.versions(key), { first: Math.max(stored[0]!.version!, firstVersion), last })
    const found = await wal.replay({ key, ...(!isComplete && { from: 'start' }) }).toArray()
    assert.deepEqual(
      found.map(({ index, version }) => ({ index, version })),
      readable.filter(({ version }) => version! >= firstVersion).map(({ index, version }) => ({ index, version })),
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
