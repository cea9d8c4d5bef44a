import { expect, test } from 'vitest'
import { allocateMemory, EntryPositions } from '../../../src/codec/bytes/memory.js'
import { type EntryBlock, TailCache } from '../../../src/file-backend/reading/tail-cache.js'
import { countRetained } from '../../helpers/garbage.js'

const BLOCK_BYTES = 1000

/** A block with one entry. */
function block(index: number): EntryBlock {
  const found = new EntryPositions()
  found.push(0)
  return { window: { ...allocateMemory(BLOCK_BYTES), start: 0, length: BLOCK_BYTES }, found, firstIndex: index }
}

test('retains the latest commits up to the byte limit', () => {
  const cache = new TailCache(10 * BLOCK_BYTES)
  for (let index = 1; index <= 5000; index++) cache.add(block(index))
  expect(cache.find(4990)).toBeUndefined()
  for (let index = 4991; index <= 5000; index++) expect(cache.find(index)?.firstIndex).toBe(index)
  expect(cache.find(5001)).toBeUndefined()
})

test('releases the memory of evicted commits', async () => {
  const cache = new TailCache(10 * BLOCK_BYTES)
  const references: WeakRef<object>[] = []
  for (let index = 1; index <= 500; index++) {
    const added = block(index)
    references.push(new WeakRef(added))
    cache.add(added)
  }
  expect(await countRetained(references)).toBeLessThanOrEqual(10)
  expect(cache.find(500)).toBeDefined()
})

test('is cleared by a gap in the indexes', () => {
  const cache = new TailCache(10 * BLOCK_BYTES)
  for (const index of [1, 2, 7]) cache.add(block(index))
  expect([1, 2, 7].map(index => cache.find(index)?.firstIndex)).toEqual([undefined, undefined, 7])
})

test('limits the number of blocks regardless of their size', () => {
  const cache = new TailCache(1 << 30)
  for (let index = 1; index <= 10_000; index++) cache.add(block(index))
  expect(cache.find(10_000 - 4096)).toBeUndefined()
  expect(cache.find(10_000 - 4095)?.firstIndex).toBe(10_000 - 4095)
  expect(cache.find(10_000)?.firstIndex).toBe(10_000)
})

test('exceeds the limit while a cursor is waiting for the blocks', () => {
  const cache = new TailCache(10 * BLOCK_BYTES)
  for (let index = 1; index <= 30; index++) cache.add(block(index), 5)
  expect([4, 5, 30].map(index => cache.find(index)?.firstIndex)).toEqual([undefined, 5, 30])
  cache.add(block(31))
  expect([21, 22, 31].map(index => cache.find(index)?.firstIndex)).toEqual([undefined, 22, 31])
})

test('dropBelow() evicts the blocks before an index', () => {
  const cache = new TailCache(10 * BLOCK_BYTES)
  for (let index = 1; index <= 5; index++) cache.add(block(index))
  cache.dropBelow(4)
  expect([3, 4, 5].map(index => cache.find(index)?.firstIndex)).toEqual([undefined, 4, 5])
  cache.dropBelow(6)
  expect(cache.find(5)).toBeUndefined()
  cache.add(block(6))
  expect(cache.find(6)?.firstIndex).toBe(6)
})
