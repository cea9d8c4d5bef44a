import { expect, test } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json } from '../../../src/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { range } from '../../helpers/log-fixture.js'
import { openLog } from '../../helpers/open-log.js'

const keyIndexOf = (wal: Wal<string>) => internalsOf(wal)!.log.keyIndex

/** Writes segments of the given sizes. Every third entry has another key. */
async function writeSegments(fileSystem: SimulatedFileSystem, sizes: number[]) {
  const wal = await openLog('/log', { fileSystem })
  for (const [segment, size] of sizes.entries()) {
    if (segment > 0) await wal.rotate()
    const indexes = range(wal.lastIndex + 1, wal.lastIndex + size)
    await wal.appendEntries(indexes.map(index => ({ data: `${index}`, key: index % 3 === 0 ? 'b' : 'a' })))
  }
  await wal.close()
  return range(1, wal.lastIndex).filter(index => index % 3 !== 0)
}

test('a page starts at any version or index, in stored tables and in memory', async () => {
  const fileSystem = new SimulatedFileSystem()
  const indexes = await writeSegments(fileSystem, [193, 1, 600, 386, 500])
  await using wal = await openLog('/log', { fileSystem })
  const lastIndex = wal.lastIndex - 200
  const expected = indexes.filter(index => index <= lastIndex)
  for (const [at, index] of expected.entries()) {
    const page = expected.slice(at, at + 3)
    expect(keyIndexOf(wal).page('a', { firstIndex: 1, lastIndex, fromVersion: at + 1, limit: 3 })).toEqual(page)
    expect(keyIndexOf(wal).page('a', { firstIndex: index, lastIndex, fromVersion: 0, limit: 3 })).toEqual(page)
  }
  for (const reverse of [false, true]) {
    const read = await wal.replay({ key: 'a', reverse }).toArray()
    expect(read.map(({ data }) => Number(data))).toEqual(reverse ? indexes.toReversed() : indexes)
  }
})

test('the first page of a long key resolves only a few entries', async () => {
  await using wal = await openLog()
  await wal.appendBatch(Array(5000).fill('x'), { key: 'a' })
  const keyIndex = keyIndexOf(wal)
  const [page, visit] = [keyIndex.page.bind(keyIndex), keyIndex.visit.bind(keyIndex)]
  let postings = 0
  keyIndex.visit = (key, bounds, visitor) => visit(key, bounds, (...posting) => ++postings > 0 && visitor(...posting))
  keyIndex.page = (...args) => {
    const found = page(...args)
    postings += found.length
    return found
  }
  expect(await wal.replay({ key: 'a', limit: 10 }).toArray()).toHaveLength(10)
  expect(postings).toBeLessThan(100)
})

test('a corrupt block of postings is detected and the table is rebuilt', async () => {
  const fileSystem = new SimulatedFileSystem()
  const indexes = await writeSegments(fileSystem, [900, 1])
  const path = `/log/${(await fileSystem.list('/log')).find(name => name.endsWith('.keys'))}`
  const intact = Buffer.from(fileSystem.contents(path))
  for (let offset = 300; offset < intact.length; offset += 701) {
    const corrupt = Buffer.from(intact)
    corrupt.fill(0x55, offset, offset + 12)
    fileSystem.place(path, corrupt)
    await using wal = await openLog('/log', { fileSystem })
    const request = { firstIndex: 1, lastIndex: 901, fromVersion: 1, limit: 1000 }
    expect(keyIndexOf(wal).page('a', request)).toEqual(indexes)
  }
})

test.each([false, true])('a cursor reads a bounded amount ahead if entries grow (reverse: %s)', async reverse => {
  await using wal = await openLog()
  const data = [...Array(100).fill('x'), ...Array(40).fill('x'.repeat(300_000))]
  for (const one of reverse ? data.toReversed() : data) await wal.append(one, { key: 'a' })
  let entries = 0
  for await (const chunk of wal.replay({ key: 'a', reverse }).chunks()) {
    expect(chunk.reduce((bytes, { data }) => bytes + data.length, 0)).toBeLessThan(4 << 20)
    entries += chunk.length
  }
  expect(entries).toBe(140)
})

test('keys() sorts and pages more keys than it sorts at once', async () => {
  await using wal = await openLog()
  const keys = range(1, 17_000).map(n => `${(n * 7919) % 17_011}`)
  await wal.appendEntries(keys.map(key => ({ data: 'x', key })))
  keys.sort()
  expect(await wal.keys().toArray()).toEqual(keys)
  expect(await wal.keys({ after: keys[9], limit: 5 }).toArray()).toEqual(keys.slice(10, 15))
})

test('the first keyed append after a restart does not scan the first segment', async () => {
  const counting = new CountingFileSystem(new SimulatedFileSystem())
  const first = await openLog(counting.fileSystem)
  await first.appendBatch(Array(20).fill('x'.repeat(100_000)), { key: 'a' })
  await first.close()
  await using wal = await openLog(counting.fileSystem)
  counting.clear()
  await wal.append('x', { key: 'a', expectedVersion: 20 })
  expect(counting.calls(/^readSync segment/)).toBe(0)
})

test.each([{ id: 1 }, null])('reads a long history whose decoded values have no length, such as %j', async value => {
  await using wal = await openLog('/log', { fileSystem: new SimulatedFileSystem(), encoding: json() })
  await wal.appendBatch(Array(200).fill(value), { key: 'a' })
  for (const reverse of [false, true]) expect(await wal.replay({ key: 'a', reverse }).toArray()).toHaveLength(200)
})
