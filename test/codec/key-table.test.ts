import { describe, expect, it } from 'vitest'
import { filterBlocksFor } from '../../src/codec/keys/bloom-filter.js'
import { HashedKey } from '../../src/codec/keys/hashed-key.js'
import { KeyMemtable } from '../../src/codec/keys/key-memtable.js'
import type { KeyTable, ReadTable } from '../../src/codec/keys/key-table.js'
import { MergedFilter } from '../../src/codec/keys/merged-filter.js'
import { PostingLog } from '../../src/codec/keys/posting-log.js'
import { StoredKeyTable } from '../../src/codec/keys/stored-key-table.js'
import { Random } from '../helpers/random.js'
import { useTuning } from '../helpers/use-tuning.js'

interface Posting {
  key: string
  index: number
  version: number
  firstVersion: number | undefined
}

const hashed = new HashedKey('0123abcd')
const readerOf =
  (file: Buffer): ReadTable =>
  (target, length, offset) =>
    file.subarray(offset, offset + length).copy(target)

/** Rising ids, random ones, one key with several blocks of postings, deletions, and entries without a key. */
function history(seed: number, firstIndex: number, lastIndex: number): Posting[] {
  const random = new Random(seed)
  const postings: Posting[] = []
  for (let index = firstIndex; index <= lastIndex; index++) {
    const key = random.pick(`id-${1e6 + index}`, `é${random.below(300)}`, 'hot', 'hot', undefined)
    if (key !== undefined) postings.push({ key, index, version: 2 ** 40 + index, firstVersion: random.maybe(0.05, 7) })
  }
  return postings
}

function logOf(postings: Posting[], firstIndex: number): PostingLog {
  const log = new PostingLog(firstIndex)
  for (const { key, index, version, firstVersion } of postings) log.add(hashed.set(key), index, version, firstVersion)
  return log
}

function store(log: PostingLog, firstIndex: number, lastIndex: number): StoredKeyTable {
  const identity = { salt: 'ab'.repeat(16), commitCrc: 1, erasures: 0, firstIndex, lastIndex }
  const memtable = new KeyMemtable(log, firstIndex)
  const file = Buffer.alloc(memtable.maxEncodedBytes(lastIndex))
  for (const step of memtable.encode(identity)) if (step !== undefined) file.set(step.bytes, step.position)
  return new StoredKeyTable(identity, readerOf(file))
}

function contentOf(table: KeyTable | undefined): Record<string, number[][]> {
  const content: Record<string, number[][]> = {}
  for (const key of table?.keys(0, Infinity).keys ?? []) {
    const postings = table!.find(hashed.set(key))!
    content[key] = Array.from({ length: postings.count }, (_, at) => [postings.indexAt(at), postings.versionAt(at)])
  }
  return content
}

function expectToList(table: KeyTable, postings: Posting[]): void {
  const entries: Record<string, number[][]> = {}
  const deletions: Record<string, number[][]> = {}
  for (const { key, index, version, firstVersion } of postings) {
    entries[key] = [...(entries[key] ?? []), [index, version]]
    if (firstVersion !== undefined) deletions[key] = [...(deletions[key] ?? []), [index, firstVersion]]
  }
  expect(contentOf(table)).toEqual(entries)
  expect(contentOf(table.deletions)).toEqual(deletions)
}

describe('PostingLog', () => {
  it('finds the newest entry of each key while rising and older keys alternate', () => {
    const log = new PostingLog(10)
    const newest = new Map<string, number>()
    for (const { key, index, version } of history(1, 10, 2000)) {
      expect(log.newest(hashed.set(key))).toBe(newest.get(key) ?? 0)
      log.add(hashed, index, version)
      newest.set(key, index)
    }
    expect([...newest.keys()].map(key => log.newest(hashed.set(key)))).toEqual([...newest.values()])
  })

  it.each([10, 400, 900])('keeps the postings after entry %i for the next segment', index => {
    const postings = history(2, 1, 1000)
    const rest = logOf(postings, 1).after(index, new HashedKey('0123abcd'))!
    const expected = postings.filter(posting => posting.index > index)
    expectToList(new KeyMemtable(rest, index + 1), expected)
  })
})

describe.each([300, 1 << 20])('a key table that is written in slices of %i bytes', keyTableSliceBytes => {
  useTuning({ keyTableSliceBytes })

  it.each([
    [1, 3000],
    [1, 700],
    [701, 2500],
    [2999, 3000],
    [3001, 3005],
  ])('has exactly the postings of entries %i to %i of a longer log', (first, last) => {
    const postings = history(3, 1, 3000)
    const expected = postings.filter(({ index }) => index >= first && index <= last)
    expectToList(store(logOf(postings, 1), first, last), expected)
  })

  it('knows its highest key, without those of queued entries', () => {
    const keys = Array.from({ length: 1200 }, (_, i) => `id-${i + 1}`)
    const postings = keys.map((key, i) => ({ key, index: i + 1, version: 1, firstVersion: undefined }))
    expect(store(logOf(postings, 1), 1, 1000).highestKey(Buffer.alloc(1))!.toString('utf8', 1)).toBe('id-1000')
  })
})

describe('MergedFilter', () => {
  function merged() {
    const postings = history(4, 1, 1500)
    const log = logOf(postings, 1)
    const tables = [1001, 501, 1].map(first => store(log, first, first + 499))
    const filter = new MergedFilter(filterBlocksFor(1000))
    for (const table of tables) Array.from(filter.add(table, hashed))
    return { postings, tables, filter: MergedFilter.decode(readerOf(filter.encode())) }
  }

  it('has every key of its tables, and few others', () => {
    const { postings, filter } = merged()
    expect(postings.filter(({ key }) => filter.lacks(hashed.set(key)))).toEqual([])
    const others = Array.from({ length: 2000 }, (_, i) => `other-${i}`)
    expect(others.filter(key => !filter.lacks(hashed.set(key))).length).toBeLessThan(20)
  })

  it('covers its tables even if the oldest are gone, and no others', () => {
    const { postings, tables, filter } = merged()
    const erased = store(logOf(postings.slice(1), 1), 1, 500)
    const covered = [tables, tables.slice(0, 2)]
    const others = [[], tables.slice(1), [...tables, erased], tables.with(2, erased), [tables[0], undefined]]
    expect(covered.map(list => filter.covers(list))).toEqual([true, true])
    expect(others.filter(list => filter.covers(list))).toEqual([])
  })
})
