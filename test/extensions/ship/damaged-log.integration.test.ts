import { once } from 'node:events'
import { cpSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { resolve } from 'node:path'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { Archive } from '../../../src/extensions/ship/archive/archive.js'
import { directoryStore, shipWal } from '../../../src/extensions/ship/index.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { openWal, text, type WalOptions } from '../../../src/index.js'
import { readManifest, readWatermark } from '../../../src/segments/catalog/load.js'
import { BLOCK, badInode, badSector, failReads } from '../../helpers/bad-sector.js'
import { fileContents, useWorkingDirectory, walrus } from '../../helpers/cli/in-process.js'

useWorkingDirectory()
beforeEach(() => mkdirSync('archive'))

const entry = (index: number) => `<${index}>`.padEnd(500, '.')
const entries = (count: number) => Array.from({ length: count }, (_, i) => entry(i + 1))
const segment = (slot: number) =>
  `log/${readdirSync('log')
    .filter(name => name.endsWith('.wal'))
    .sort()
    .at(slot)}`
const offsetOf = (slot: number, index: number) => readFileSync(segment(slot)).indexOf(`<${index}>`)
const edit = (path: string, change: (bytes: Buffer) => Buffer) => writeFileSync(path, change(readFileSync(path)))
const zeroHeader = (slot: number) => edit(segment(slot), bytes => bytes.fill(0, 0, BLOCK))
const spoil = (slot: number, index: number) => {
  const at = offsetOf(slot, index)
  edit(segment(slot), bytes => bytes.fill('?', at, at + 1))
}
const unreadable = (path: string, offset: number) => onTestFinished(badSector(path, offset))

/** Appends up to `lastIndex`. Segments start at 1, 41 and 81. */
async function appendUpTo(lastIndex: number, { ship = false, ...options }: WalOptions & { ship?: boolean } = {}) {
  const wal = await openWal('log', { ...options, encoding: text() })
  while (wal.lastIndex < lastIndex) if ((await wal.append(entry(wal.lastIndex + 1))) % 40 === 0) await wal.rotate()
  if (ship) await (await shipWal(wal, directoryStore('archive'))).close()
  await wal.close()
}

type PowerLoss = Pick<WalOptions, 'format'> & { watermark?: number; lastIndex?: number }

/** Leaves a crashed log whose archive ends at 100, and whose watermark is stale. */
async function losePower({ watermark = 100, lastIndex = 115, ...options }: PowerLoss = {}) {
  await appendUpTo(85, options)
  const { logId } = await readManifest(nodeFileSystem, 'log')
  const wal = await openWal('log', { encoding: text() })
  while (wal.lastIndex < lastIndex) {
    const index = await wal.append(entry(wal.lastIndex + 1))
    if (index === 100) await (await shipWal(wal, directoryStore('archive'))).close()
    if (index !== watermark) continue
    await vi.waitFor(
      async () => expect(await readWatermark(nodeFileSystem, 'log', logId)).toMatchObject({ index }),
      30_000,
    )
    cpSync('log', 'crashed', { recursive: true })
  }
  cpSync(segment(-1), segment(-1).replace('log', 'crashed'))
  await wal.close()
  rmSync('log', { recursive: true })
  // Another copy could reuse the old inodes, and this process would then pass for its writer.
  renameSync('crashed', 'log')
}

async function restored(): Promise<string[]> {
  expect(await walrus('restore archive restored --promote')).toMatchObject({ status: 0 })
  const wal = await openWal('restored', { encoding: text() })
  return (
    await wal
      .replay()
      .toArray()
      .finally(() => wal.close())
  ).map(({ data }) => data)
}

describe('ship --once of a damaged log', () => {
  it.each<[string, () => unknown]>([
    ['a missing segment', () => rmSync(segment(1))],
    ['no sealed segment', () => [segment(0), segment(1)].map(path => rmSync(path))],
    ['a zeroed header', () => zeroHeader(1)],
    ['a zeroed header in the newest segment', () => zeroHeader(-1)],
    ['a segment that is cut short', () => truncateSync(segment(0), 5000)],
    ['a damaged last shipped commit', () => spoil(-1, 100)],
    ['EIO in a header', () => unreadable(segment(1), 0)],
    ['EIO in the header of the newest segment', () => unreadable(segment(-1), 0)],
    ['EIO in a shipped block', () => unreadable(segment(-1), BLOCK)],
    ['a segment that cannot be opened', () => onTestFinished(badInode(segment(1)))],
    ['a watermark that cannot be opened', () => onTestFinished(badInode('log/watermark'))],
    ['EIO in a slot of the manifest', () => unreadable('log/manifest', 0)],
    ['EIO in the watermark', () => unreadable('log/watermark', BLOCK)],
  ])('ships the rest past %s, and changes no file of the log', async (_, damage) => {
    await appendUpTo(100, { ship: true })
    await appendUpTo(115)
    damage()
    const log = () => fileContents().filter(([path]) => path.startsWith('log'))
    const before = log()

    const { status, err } = await walrus('ship log archive --once --no-hold')
    expect(status, err).toBe(0)
    expect(err).not.toContain('take-over')
    expect(log()).toEqual(before)
    expect(await restored()).toEqual(entries(115))
  })

  it('ships the rest past a large segment that is wholly unreadable', async () => {
    const wal = await openWal('log', { encoding: text() })
    await wal.appendBatch(entries(3000))
    const { path } = (await wal.rotate())!
    await (await shipWal(wal, directoryStore('archive'))).close()
    await wal.close()
    await appendUpTo(3010)
    onTestFinished(failReads(({ file, length }) => (file.path === path ? -1 : length)))
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 0 })
    expect(await restored()).toEqual(entries(3010))
  })

  it('ships the rest of a compressed segment whose first block is damaged', async () => {
    await appendUpTo(75, { ship: true })
    await appendUpTo(90)
    await walrus('compact log --compress')
    expect(readFileSync(segment(0)).readUInt16BE()).toBe(0x1f8b)
    edit(segment(1), bytes => bytes.fill(0, 0, 100))
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 0 })
    expect(await restored()).toEqual(entries(90))
  })

  it.each<[string, () => unknown, RegExp]>([
    ['a changed byte', () => spoil(-1, 110), /entry 110 cannot be read/],
    ['EIO', () => unreadable(segment(-1), offsetOf(-1, 110)), /entries 10\d to 11\d cannot be read/],
    ['a missing segment', () => rmSync(segment(-1)), /entries 101 to 115 cannot be read/],
    ['an older damage too', () => [spoil(-1, 110), rmSync(segment(0))], /entry 110 cannot be read/],
  ])('fails and names the entries that were never shipped, with %s', async (_, damage, named) => {
    await appendUpTo(100, { ship: true })
    await appendUpTo(115)
    damage()

    const { status, err } = await walrus('ship log archive --once')
    expect(status).toBe(1)
    expect(err).toMatch(named)
    expect(err).toContain('A restore would lose every entry after 100')
    expect(await restored()).toEqual(entries(100))
  })

  it('does not advise itself for a header that was never shipped', async () => {
    await appendUpTo(70, { ship: true })
    await appendUpTo(90)
    zeroHeader(-1)
    const { err } = await walrus('ship log archive --once')
    expect(err).toMatch(/\(entries 81 to 90\).*A restore would lose every entry after 70/)
    expect(err).not.toContain('ship --once')
  })

  it.each<[string, () => unknown]>([
    ['missing', () => rmSync('log/manifest')],
    ['corrupt', () => edit('log/manifest', bytes => bytes.fill(0))],
  ])('advises the comparison with a repair if the manifest is %s', async (_, damage) => {
    await appendUpTo(70, { ship: true })
    damage()
    const { err } = await walrus('ship log archive --once')
    expect(err).toMatch(/WAL_CORRUPT.*compare that with/)
    expect(err).not.toContain('ship --once')
  })

  describe.each(['binary', 'ndjson'] as const)('after power loss, format %s', format => {
    const zeroFrom = (offset: number) => edit(segment(-1), bytes => bytes.fill(0, offset))

    it.each<[string, PowerLoss, () => unknown]>([
      ['is missing', {}, () => rmSync(segment(-1))],
      ['is missing, and the archive is ahead of the watermark', { watermark: 90 }, () => rmSync(segment(-1))],
      ['is empty', {}, () => truncateSync(segment(-1))],
      ['is cut within its shipped part', {}, () => truncateSync(segment(-1), offsetOf(-1, 95))],
      ['is zeroed from its shipped part on', {}, () => zeroFrom(offsetOf(-1, 100))],
      ['cannot be opened', {}, () => onTestFinished(badInode(segment(-1)))],
      ['ends in a bad block', {}, () => unreadable(segment(-1), offsetOf(-1, 115) + 499)],
    ])('fails, and a repair warns, if the newest segment %s', async (_, loss, damage) => {
      await losePower({ format, ...loss })
      damage()
      const err = expect.stringMatching(
        /WAL_CORRUPT.*Cannot tell whether.*would lose every entry after \d+, if.*compare/s,
      )
      expect(await walrus('ship log archive --once')).toMatchObject({ status: 1, err })
      expect((await walrus('repair log --dry-run')).out).toContain('they may be lost too')
    })

    it.each<[string, number, () => unknown]>([
      ['an older segment is missing', 115, () => rmSync(segment(0))],
      ['the newest header is zeroed', 115, () => zeroHeader(-1)],
      ['the newest header is zeroed, and everything is shipped', 100, () => zeroHeader(-1)],
      ['the last commit has a wrong byte, and is shipped', 100, () => spoil(-1, 100)],
    ])('succeeds if %s', async (_, lastIndex, damage) => {
      await losePower({ format, lastIndex })
      damage()
      const { status, err } = await walrus('ship log archive --once')
      expect(status, err).toBe(0)
      expect(await restored()).toEqual(entries(lastIndex))
    })
  })

  it('succeeds without the newest segment if the log was closed where the archive ends', async () => {
    await appendUpTo(100, { ship: true })
    rmSync(segment(-1))
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 0 })
  })

  it('keeps the damaged segments in TMPDIR, and leaves nothing there', async () => {
    await appendUpTo(100, { ship: true })
    await appendUpTo(115)
    rmSync(segment(1))
    for (const name of ['TMPDIR', 'TEMP']) vi.stubEnv(name, resolve('scratch'))
    onTestFinished(() => void vi.unstubAllEnvs())
    const err = expect.stringContaining('Set TMPDIR')
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 1, err })

    mkdirSync('scratch')
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 0 })
    expect(readdirSync('scratch')).toEqual([])
  })

  it("fails if the archive's copy of a damaged segment is corrupt too", async () => {
    await appendUpTo(70, { ship: true })
    await appendUpTo(100, { ship: true })
    rmSync(segment(0))
    edit('archive/objects/0000000000000002', bytes => bytes.fill(0, bytes.length - 20))
    const err = expect.stringContaining('lacks what is damaged')
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 1, err })
  })

  it('downloads a compacted object once, however many uploads it has', async () => {
    const wal = await openWal('log', { encoding: text() })
    const shipper = await shipWal(wal, directoryStore('archive'))
    for (const data of entries(40)) await wal.append(data).then(() => shipper.flush())
    await wal.rotate()
    await shipper.close()
    await wal.close()
    expect(readdirSync('archive/objects')).toContainEqual(expect.stringContaining('-'))
    rmSync(segment(0))

    const read = vi.spyOn(Archive.prototype, 'read')
    onTestFinished(() => read.mockRestore())
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 0 })
    const downloads = read.mock.calls.filter(([, part]) => part === 'all').map(([{ name }]) => name)
    expect(downloads).toEqual([...new Set(downloads)])
  })

  it('fails for damage after a watermark that power loss has set back', async () => {
    await losePower()
    spoil(-1, 110)

    const named = expect.stringContaining('entry 110 cannot be read')
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 1, err: named })
  })

  it.each([
    ['is older', 90],
    ['has diverged', 115],
  ])('does not complete a damaged copy that %s from the archive', async (_, lastIndex) => {
    await appendUpTo(90)
    cpSync('log', 'snapshot', { recursive: true })
    await appendUpTo(100, { ship: true })
    rmSync('log', { recursive: true })
    cpSync('snapshot', 'log', { recursive: true })
    if (lastIndex > 90) await appendUpTo(lastIndex)
    zeroHeader(-1)
    const before = fileContents()

    expect(await walrus('ship log archive --once --no-hold')).toMatchObject({ status: 1 })
    expect(fileContents()).toEqual(before)
  })

  it("does not roll back to a diverged copy that would get the archive's entries for its own", async () => {
    await appendUpTo(90)
    cpSync('log', 'snapshot', { recursive: true })
    await appendUpTo(100, { ship: true })
    rmSync('log', { recursive: true })
    cpSync('snapshot', 'log', { recursive: true })
    const wal = await openWal('log', { encoding: text() })
    await wal.append('diverged'.padEnd(500, '.'))
    await wal.close()
    spoil(-1, 85)

    const err = expect.stringContaining('does not continue the archive')
    expect(await walrus('ship log archive --once --take-over --rollback')).toMatchObject({ status: 1, err })
    expect(await restored()).toEqual(entries(100))
  })

  it.each([
    ['a deletion that is not uploaded', false],
    ['a truncation that is shipped', true],
  ])('does not give a disk snapshot the stubs of %s', async (_, truncates) => {
    const wal = await openWal('owner', { encoding: text() })
    await (await shipWal(wal, directoryStore('archive'))).close()
    for (const data of entries(12))
      if ((await wal.append(data.padEnd(20_000), { key: 'ada' })) % 3 === 0) await wal.rotate()
    cpSync('owner', 'log', { recursive: true })
    await (truncates ? wal.truncateBefore(3, { keepHeld: false }) : wal.deleteKey('ada', 'gone'))
    await wal.compact({ upTo: wal.lastIndex })
    await (await shipWal(wal, directoryStore('archive'), { objectMaxBytes: 64 << 10 })).close()
    await wal.close()
    if (!truncates)
      for (const name of readdirSync('archive/objects').sort().slice(-2)) rmSync(`archive/objects/${name}`)

    rmSync(segment(0))
    const { status, err } = await walrus('ship log archive --once')
    expect(status).not.toBe(0)
    expect(err).toContain('lacks what is damaged')
  })

  it('borrows a segment from an unfinished upload that has stubs only in another segment', async () => {
    const wal = await openWal('log', { encoding: text() })
    await (await shipWal(wal, directoryStore('archive'))).close()
    await wal.append('address', { key: 'ada' })
    const kept = entries(14).map(data => data.padEnd(20_000))
    for (const data of kept) if ((await wal.append(data)) % 3 === 0) await wal.rotate()
    await wal.compact({ upTo: await wal.deleteKey('ada', 'gone') })
    await (await shipWal(wal, directoryStore('archive'), { objectMaxBytes: 64 << 10 })).close()
    await wal.close()
    rmSync(`archive/objects/${readdirSync('archive/objects').sort().at(-1)}`)

    rmSync(segment(1))
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 0 })
    expect(await restored()).toEqual([...kept, 'gone'])
  })

  it('says to stop a running writer before its entries count as lost', async () => {
    await appendUpTo(100, { ship: true })
    const wal = await openWal('log', { encoding: text() })
    await wal.append(entry(101))
    rmSync(segment(-1))
    const { err } = await walrus('ship log archive --once')
    await wal.close().catch(() => {})
    expect(err).toContain('stop it and ship again')
  })

  it('ships the rest to an encrypted archive', async () => {
    writeFileSync('key', '07'.repeat(32))
    const ship = () => walrus('ship log archive --once --key-file key --key-id first')
    await appendUpTo(100)
    await ship()
    await appendUpTo(115)
    rmSync(segment(1))
    expect(await ship()).toMatchObject({ status: 0 })
    expect((await walrus('restore archive restored --key-file key')).err).toContain('entries 1 to 115')
  })

  it('obeys --timeout if the store does not answer', async () => {
    await appendUpTo(100)
    rmSync(segment(1))
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    for (const name of ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY', 'AWS_REGION']) vi.stubEnv(name, 'test')
    onTestFinished(() => {
      vi.unstubAllEnvs()
      server.close().closeAllConnections()
    })

    const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
    const { err } = await walrus(`ship log s3://bucket/log --once --timeout 100ms --endpoint ${endpoint}`)
    expect(err).toContain('raise --timeout')
  })

  it('ships the rest but fails if it was asked to refresh', async () => {
    await appendUpTo(100, { ship: true })
    await appendUpTo(115)
    rmSync(segment(1))
    expect(await walrus('ship log archive --once --refresh 1ms')).toMatchObject({ status: 1 })
    expect(await restored()).toEqual(entries(115))
  })

  it('does not take a volume that is down for damage', async () => {
    await appendUpTo(100, { ship: true })
    onTestFinished(failReads(({ file, length }) => (file.path.includes('archive') ? length : -1)))
    const err = expect.stringContaining('The volume may be down')
    expect(await walrus('ship log archive --once')).toMatchObject({ status: 1, err })
  })
})
