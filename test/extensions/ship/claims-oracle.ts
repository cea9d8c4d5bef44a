import { expect } from 'vitest'
import { restoreWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Wal } from '../../../src/index.js'
import { openLog } from '../../helpers/open-log.js'
import { readAll } from '../../helpers/ship/fixture.js'
import type { MemoryStore } from '../../helpers/ship/memory-store.js'

export interface ModelEntry {
  /** Unique. */
  data: string
  /** Infinity until the append is acknowledged. */
  index: number
  /** The lowest index at which the log was truncated since the append began. */
  truncatedAfter: number
  isConfirmed: boolean
}

/** What the log had acknowledged at some moment. */
export interface Acknowledged {
  entries: ModelEntry[]
  /** Of the producer that appends only empty batches. */
  sequence?: number
  checkpoint?: number
}

/** A statement that something is archived, with the bucket as it was in that same microtask. */
export interface Claim extends Acknowledged {
  by: string
  bucket: MemoryStore
  /** The highest index that the consumer may have processed. */
  processed: number
}

/** The verification comes last, so that the negative control tests the comparisons, and not the product's search for gaps. */
export async function checkClaims(claims: Claim[], options: { isPruned: boolean }): Promise<void> {
  for (const claim of claims) await checkClaim(claim, options)
  for (const { bucket, by } of claims) expect((await verifyArchive(bucket, { full: true })).findings, by).toEqual([])
}

/** Restores the bucket of a claim, and compares the result with the claim. */
async function checkClaim(claim: Claim, { isPruned }: { isPruned: boolean }): Promise<void> {
  const { by, bucket, entries, sequence = 0, checkpoint = 0, processed } = claim
  await using newest = await restore(bucket)
  const { firstIndex } = newest
  await expectEntries(
    newest,
    entries.filter(({ index }) => index >= firstIndex),
    by,
  )
  expect(firstIndex, `${by}: first index`).toBeLessThanOrEqual(processed + 1)
  expect(Number((await newest.lastSequence('source')) ?? 0), `${by}: producer`).toBeGreaterThanOrEqual(sequence)

  const restoredCheckpoint = newest.consumers()[0]?.checkpointIndex ?? 0
  expect(restoredCheckpoint, `${by}: checkpoint`).toBeGreaterThanOrEqual(Math.max(checkpoint, firstIndex - 1))
  expect(restoredCheckpoint, `${by}: checkpoint`).toBeLessThanOrEqual(processed)

  if (isPruned || firstIndex === 1) return
  await using history = await restore(bucket, firstIndex - 1)
  await expectEntries(
    history,
    entries.filter(({ index }) => index < firstIndex),
    `${by}, by index`,
  )
}

/** Opens what power loss would leave of a restore directly after it has resolved. */
async function restore(bucket: MemoryStore, index?: number): Promise<Wal<string>> {
  const fileSystem = new SimulatedFileSystem()
  const { firstIndex, lastIndex } = await restoreWal(bucket, '/log', { fileSystem, index })
  const wal = await openLog(fileSystem.crashImage({ seed: 0 }), { reserveBytes: 0 })
  expect([wal.firstIndex, wal.lastIndex]).toEqual([firstIndex, lastIndex])
  expect((await wal.verify()).findings).toEqual([])
  return wal
}

async function expectEntries(wal: Wal<string>, expected: ModelEntry[], by: string): Promise<void> {
  const stored = new Map((await readAll(wal)).map(({ index, data }) => [index, data]))
  const lost = expected.filter(({ index, data }) => stored.get(index) !== data).map(({ index }) => index)
  expect(lost, `${by}: lost entries`).toEqual([])
}
