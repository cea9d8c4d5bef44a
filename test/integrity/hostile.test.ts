import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { nodeFileSystem } from '../../src/file-system/node.js'
import type { FileSystem } from '../../src/file-system/types.js'
import { inspectWal, repairWal, verifyWal } from '../../src/index.js'
import { resealBlock } from '../crash/structure/reseal.js'
import { directory, openBytes } from '../helpers/open-log.js'
import { segmentsIn, threeSegments } from '../helpers/small-log.js'
import { rejection } from '../helpers/waiting.js'

const [PREDECESSOR_ID, PREDECESSOR_END, PREDECESSOR_LAST, LARGEST_ENTRY, LAST_TERM] = [240, 248, 256, 168, 296]

/** In a slot of the manifest. */
const FIRST_INDEX = 144

describe('a header with a right checksum and a hostile number', () => {
  it.each([
    ['a predecessor of a higher id', PREDECESSOR_ID, 32_773n],
    ['itself as its predecessor', PREDECESSOR_ID, 3n],
    ['a predecessor that ends at 2^53 - 1', PREDECESSOR_END, 2n ** 53n - 1n],
    ['a predecessor whose last index is 2^53 - 1', PREDECESSOR_LAST, 2n ** 53n - 1n],
    ['a predecessor that ends beyond the numbers there are', PREDECESSOR_END, 2n ** 64n - 1n],
    ['a largest entry beyond the numbers there are', LARGEST_ENTRY, 2n ** 64n - 1n],
    ['a last term beyond the numbers there are', LAST_TERM, 2n ** 64n - 1n],
  ])('%s: refused by all, in bounded time and memory', async (_what, at, value) => {
    const { fs } = await threeSegments()
    const path = (await segmentsIn(fs)).at(-1)!
    const bytes = fs.contents(path)
    bytes.writeBigUInt64LE(value, at)
    resealBlock(bytes, 0)
    fs.place(path, bytes)
    let reads = 0
    fs.onOperation = ({ kind }) => {
      if (kind === 'read' && reads++ > 10_000) throw new Error('reads without end')
    }
    expect(await rejection(openBytes(fs.crashImage({ seed: 1 })))).toMatchObject({
      code: 'WAL_CORRUPT',
    })
    expect(await rejection(inspectWal(directory, { fileSystem: fs }))).toMatchObject({ code: 'WAL_CORRUPT' })
    const { ok, findings } = await verifyWal(directory, { fileSystem: fs })
    expect(ok).toBe(false)
    expect(findings.some(({ segment }) => segment === path || segment?.includes('0000000000000002-'))).toBe(true)
    await repairWal(directory, { strategy: 'salvage', dryRun: false, fileSystem: fs })
    const repaired = await verifyWal(`${directory}.repaired`, { fileSystem: fs })
    expect(repaired.findings.every(({ kind }) => kind === 'gap')).toBe(true)
    expect(repaired.entries).toBeGreaterThanOrEqual(8)
  })

  it('a first index above all that is there: refused by opening and by verifying, or nobody could read what comes next', async () => {
    const { fs } = await threeSegments()
    const path = `${directory}/manifest`
    const bytes = fs.contents(path)
    for (const slot of [0, 4096]) {
      bytes.writeBigUInt64LE(14n, slot + FIRST_INDEX)
      resealBlock(bytes, slot)
    }
    fs.place(path, bytes)
    const { findings } = await verifyWal(directory, { fileSystem: fs })
    expect(findings).toMatchObject([{ kind: 'corrupt', firstIndex: 13, lastIndex: 13 }])
    const lost = { code: 'WAL_CORRUPT', kind: 'corrupt', firstIndex: 13, lastIndex: 13 }
    expect(await rejection(openBytes(fs))).toMatchObject(lost)
  })

  it('an empty segment without a header behind one without content: no range ends before it begins', async () => {
    const { fs } = await threeSegments()
    const wal = await openBytes(fs)
    await wal.rotate()
    await wal.close()
    const [before, path] = (await segmentsIn(fs)).slice(-2) as [string, string]
    fs.place(before, fs.contents(before).fill(0, 4096))
    fs.place(path, Buffer.alloc(fs.contents(path).length))
    const { findings } = await verifyWal(directory, { fileSystem: fs })
    const empty = findings.find(({ segment }) => segment === path)
    expect([empty?.kind, empty?.firstIndex, empty?.lastIndex]).toEqual(['corrupt', 13, undefined])
    expect(String(await rejection(openBytes(fs)))).not.toContain('Entries 13')
  })

  it('two files of one segment are refused by opening and by verifying', async () => {
    const { fs } = await threeSegments()
    const [first, second] = await segmentsIn(fs)
    const bytes = fs.contents(second!)
    bytes.writeBigUInt64LE(6n, 56)
    resealBlock(bytes, 0)
    fs.place(`${directory}/0000000000000002-0000000000000006.wal`, bytes)
    const { findings } = await verifyWal(directory, { fileSystem: fs })
    expect(findings).toMatchObject([{ kind: 'duplicate' }])
    expect(await rejection(openBytes(fs))).toMatchObject({ kind: 'duplicate' })
    expect(first).toBeDefined()
  })
})

describe('verify of an open log', () => {
  it('tells of too few descriptors by a WalError', async () => {
    const root = mkdtempSync(join(tmpdir(), 'walrus-hostile-'))
    let isOut = false
    const refused = () =>
      Promise.reject(Object.assign(new Error('EMFILE: too many open files'), { code: 'EMFILE', errno: -24 }))
    const fileSystem: FileSystem = {
      ...nodeFileSystem,
      open: (path, mode, options) => (isOut ? refused() : nodeFileSystem.open(path, mode, options)),
    }
    const wal = await openBytes(fileSystem, { directory: join(root, 'log') })
    await wal.append('x')
    isOut = true
    expect(await rejection(wal.verify())).toMatchObject({ code: 'WAL_IO', cause: { code: 'EMFILE' } })
    isOut = false
    await wal.close()
    rmSync(root, { recursive: true })
  })
})
