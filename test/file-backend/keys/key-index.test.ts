import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FollowLog } from '../../../src/file-backend/following/follower.js'
import { followWal, text } from '../../../src/index.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'
import { expectIndexMatchesScan, FORMATS, sequences, writeHistory } from './fixture.js'

async function tablePaths(fs: SimulatedFileSystem): Promise<string[]> {
  return (await fs.list(directory))
    .filter(name => name.endsWith('.keys'))
    .sort()
    .map(name => `${directory}/${name}`)
}

async function closedLog(format?: 'binary' | 'ndjson') {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs, { format, reserveBytes: 0 })
  await writeHistory(wal)
  return { fs, segments: wal.segments() }
}

const follow = (fileSystem: SimulatedFileSystem) =>
  followWal(directory, { fileSystem, encoding: text(), pollIntervalMs: 2 })

describe('key table files', () => {
  it('never give a wrong answer, whichever byte is corrupt', async () => {
    const { fs } = await closedLog()
    const path = (await tablePaths(fs)).at(-1)!
    const intact = Buffer.from(fs.contents(path))
    for (let offset = 0; offset < intact.length; offset++) {
      fs.place(
        path,
        intact.map((byte, at) => (at === offset ? ~byte : byte)),
      )
      await using follower = await follow(fs)
      await expectIndexMatchesScan(follower)
    }
  })

  it.each(FORMATS)('are rewritten by a writer if missing, truncated or from another segment (%s)', async format => {
    const { fs } = await closedLog(format)
    const paths = await tablePaths(fs)
    const contents = () => paths.map(path => fs.contents(path).toString('hex'))
    const intact = contents()
    fs.remove(paths[1]!)
    fs.place(paths[2]!, fs.contents(paths[2]!).subarray(0, -1))
    fs.place(paths[3]!, fs.contents(paths[0]!))
    const wal = await openLog(fs)
    await wal.append('x', { key: 'even', expectedVersion: 6 })
    await expectIndexMatchesScan(wal)
    await wal.close()
    expect([contents(), fs.openFiles]).toEqual([intact, 0])
  })

  it('replace the scan of a segment, and lookups fail if neither is readable', async () => {
    const { fs, segments } = await closedLog()
    const { path } = segments[0]!
    fs.place(path, Buffer.from(fs.contents(path)).fill(0, fs.contents(path).indexOf('<entry 2>')))
    {
      await using wal = await openLog(fs)
      expect(await wal.version('new')).toBe(0)
    }
    fs.remove((await tablePaths(fs))[0]!)
    await using wal = await openLog(fs)
    await walError(wal.version('new'), 'WAL_CORRUPT')
    await walError(wal.append('x', { key: 'new', expectedVersion: 0 }), 'WAL_CORRUPT')
    await wal.append('x', { key: 'even', expectedVersion: 6 })
  })

  it('ignore the truncated entries of a sealed segment, before and after reopening', async () => {
    const { fs } = await closedLog()
    const wal = await openLog(fs)
    await wal.truncateAfter(4)
    await wal.append('x', { key: 'other' })
    await wal.truncateBefore(4)
    await expectIndexMatchesScan(wal)
    await wal.close()
    expect(await tablePaths(fs)).toHaveLength(1)
    await using reopened = await openLog(fs)
    await expectIndexMatchesScan(reopened)
  })

  it('hold many keys, and are rebuilt without blocking the event loop', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.appendEntries(
      Array.from({ length: 20_000 }, (_, i) => ({ data: 'x'.repeat(100), key: `key-${i % 5000}` })),
    )
    await wal.rotate()
    await wal.close()
    for (const isRebuilt of [false, true]) {
      if (isRebuilt) fs.remove((await tablePaths(fs))[0]!)
      await using follower = await follow(fs)
      let hasYielded = false
      setImmediate(() => (hasYielded = true))
      expect([await follower.version('key-5000'), hasYielded]).toEqual([0, isRebuilt])
      const keys = await follower.keys().toArray()
      expect(await Promise.all(keys.map(key => follower.version(key)))).toEqual(Array(5000).fill(4))
    }
    expect(await tablePaths(fs)).toEqual([])
  })

  it('use a bounded number of file descriptors', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { rotation: { maxEntries: 1 } })
    await Promise.all(Array.from({ length: 80 }, (_, i) => wal.append('x', { key: `${i}` })))
    await wal.close()
    await using follower = await follow(fs)
    expect(await follower.keys().toArray()).toHaveLength(80)
    expect(fs.openFiles).toBeLessThan(40)
  })

  it('are not created for a log without keys', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.append('x', { producer: { id: 'p', sequence: 1 } })
    await wal.rotate()
    await wal.close()
    expect(await tablePaths(fs)).toEqual([])
  })
})

it.each(FORMATS)('a follower tracks keys and producers through rotation, truncation and reset (%s)', async format => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs, { format })
  await using follower = await follow(fs)
  const tailed = follower.tail({ key: 'odd', to: 12 }).toArray()
  await writeHistory(wal)
  expect((await tailed).map(({ version }) => version)).toEqual([1, 2, 3, 4, 5, 6])
  const changes = [
    () => wal.truncateAfter(8),
    () => wal.append('x', { key: 'even', producer: { id: 'busy', sequence: 100 } }),
    () => wal.truncateBefore(8),
    () => wal.reset(1),
  ]
  for (const change of changes) {
    await change()
    await expect
      .poll(() => [follower.firstIndex, follower.lastIndex], { interval: 5, timeout: 20_000 })
      .toEqual([wal.firstIndex, wal.lastIndex])
    await expectIndexMatchesScan(follower)
    expect(await sequences(follower)).toEqual(await sequences(wal))
  }
})

it('completes concurrent producer lookups that scan different segments', async () => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs, { rotation: { maxEntries: 40 } })
  for (let sequence = 1; sequence <= 80; sequence++)
    await wal.append('x'.repeat(100_000), { producer: { id: 'p', sequence } })
  await wal.close()
  await using follower = await follow(fs)
  await using copy = await openLog()
  const [, sequence] = await Promise.all([copyWal(follower, copy, { from: 39, to: 39 }), follower.lastSequence('p')])
  expect([sequence, await copy.lastSequence('p')]).toEqual([80n, 39n])
})

it('close() fails a bounded key tail while another key tail is waiting', async () => {
  const wal = await openLog()
  const bounded = wal.tail({ key: 'a', to: 100 })
  const reads = [bounded.next(), bounded.next().catch(error => error.code), wal.tail({ key: 'b' }).toArray()]
  await wal.append('x', { key: 'a' })
  await wal.close()
  expect(await Promise.all(reads)).toMatchObject([{ value: { index: 1 } }, 'WAL_CLOSED', []])
})

it('copyWal() builds the key tables of the destination', async () => {
  await using source = await openLog((await closedLog()).fs)
  const fs = new SimulatedFileSystem()
  const copy = await openLog(fs, { rotation: { maxEntries: 6 } })
  await copyWal(source, copy)
  await copy.close()
  expect(await tablePaths(fs)).toHaveLength(1)
})

it.each(FORMATS)("extends a follower's offset table with the scan for keys (%s)", async format => {
  const { fs } = await closedLog(format)
  await using wal = await openLog(fs)
  await using follower = await follow(fs)
  const active = () => (internalsOf(follower)!.log as FollowLog<string>).segments.at(-1)!
  for (const round of [0, 1, 2]) {
    const { lastIndex, version } = await wal.appendBatch(['first', `last ${round}`], { key: 'even' })
    await follower.waitForCommit(lastIndex)
    expect(await follower.version('even')).toBe(version)
    // The first get() creates the table.
    if (round > 0) expect(active().offsets!.count).toBe(lastIndex - active().firstIndex + 1)
    expect((await follower.get(lastIndex)).data).toBe(`last ${round}`)
  }
})
