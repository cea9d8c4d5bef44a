import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import type { FileSystem } from '../../src/common/backend/file-system.js'
import { inspectWal, repairWal, verifyWal } from '../../src/extensions/admin/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { directory, openBytes } from '../helpers/open-log.js'
import { rechecksumBlock } from '../helpers/segments/rechecksum.js'
import { segmentsIn, threeSegments } from '../helpers/small-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { rejection } from '../helpers/waiting.js'

const [PREDECESSOR_ID, PREDECESSOR_END, PREDECESSOR_LAST, LARGEST_ENTRY, LAST_TERM] = [240, 248, 256, 168, 296]

/** Offset within a manifest slot. */
const FIRST_INDEX = 144

describe('invalid metadata with a valid checksum', () => {
  it.each([
    ['a predecessor with a higher ID', PREDECESSOR_ID, 32_773n],
    ['itself as its predecessor', PREDECESSOR_ID, 3n],
    ['a predecessor that ends at 2^53 - 1', PREDECESSOR_END, 2n ** 53n - 1n],
    ['a predecessor whose last index is 2^53 - 1', PREDECESSOR_LAST, 2n ** 53n - 1n],
    ['an end offset above 2^53', PREDECESSOR_END, 2n ** 64n - 1n],
    ['an entry limit above 2^53', LARGEST_ENTRY, 2n ** 64n - 1n],
    ['a term above 2^53', LAST_TERM, 2n ** 64n - 1n],
  ])('rejects %s with a bounded number of reads', async (_what, at, value) => {
    const { fs } = await threeSegments()
    const path = (await segmentsIn(fs)).at(-1)!
    const bytes = fs.contents(path)
    bytes.writeBigUInt64LE(value, at)
    rechecksumBlock(bytes, 0)
    fs.place(path, bytes)
    const image = fs.crashImage({ seed: 1 })
    // Not EIO, which would be reported as the expected corruption.
    for (const disk of [fs, image])
      disk.failNth(10_000, { error: 'EACCES', sticky: true, filter: ({ kind }) => kind === 'read' })
    expect(await rejection(openBytes(image))).toMatchObject({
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

  it('rejects a first index past the end of the log', async () => {
    const { fs } = await threeSegments()
    const path = `${directory}/manifest`
    const bytes = fs.contents(path)
    for (const slot of [0, 4096]) {
      bytes.writeBigUInt64LE(14n, slot + FIRST_INDEX)
      rechecksumBlock(bytes, slot)
    }
    fs.place(path, bytes)
    const { findings } = await verifyWal(directory, { fileSystem: fs })
    expect(findings).toMatchObject([{ kind: 'corrupt', firstIndex: 13, lastIndex: 13 }])
    const lost = { code: 'WAL_CORRUPT', kind: 'corrupt', firstIndex: 13, lastIndex: 13 }
    expect(await rejection(openBytes(fs))).toMatchObject(lost)
  })

  it('reports no inverted range for an empty segment with a corrupt header', async () => {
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

  it('rejects two files with the same segment ID', async () => {
    const { fs } = await threeSegments()
    const [first, second] = await segmentsIn(fs)
    const bytes = fs.contents(second!)
    bytes.writeBigUInt64LE(6n, 56)
    rechecksumBlock(bytes, 0)
    fs.place(`${directory}/0000000000000002-0000000000000006.wal`, bytes)
    const { findings } = await verifyWal(directory, { fileSystem: fs })
    expect(findings).toMatchObject([{ kind: 'duplicate' }])
    expect(await rejection(openBytes(fs))).toMatchObject({ kind: 'duplicate' })
    expect(first).toBeDefined()
  })
})

describe('verify of an open log', () => {
  it('reports EMFILE as WAL_IO', async () => {
    const root = tempDirectory('hostile')
    let isOut = false
    const rejected = () =>
      Promise.reject(Object.assign(new Error('EMFILE: too many open files'), { code: 'EMFILE', errno: -24 }))
    const fileSystem: FileSystem = {
      ...nodeFileSystem,
      open: (path, mode, options) => (isOut ? rejected() : nodeFileSystem.open(path, mode, options)),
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
