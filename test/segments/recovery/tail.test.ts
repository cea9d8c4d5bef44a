import { describe, expect, it } from 'vitest'
import { createFormat } from '../../../src/codec/create-format.js'
import type { Manifest } from '../../../src/codec/metadata/manifest.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { recoveryPointAt } from '../../../src/segments/model/ends.js'
import type { SegmentFile } from '../../../src/segments/model/segment.js'
import { scanSegment } from '../../../src/segments/reading/scan.js'
import { copyCommits, examineTail, splitTail, type TailContext } from '../../../src/segments/recovery/tail.js'
import { formats, headerFor } from '../../helpers/segments/segment-bytes.js'
import { runWalkInMemory, write } from '../../helpers/segments/written-segment.js'
import { walError } from '../../helpers/waiting.js'

const PATH = '/newest'
const SIZES = [10, 200, 3000, 50]

describe.each(formats.map(name => [name] as const))("examineTail() with format '%s'", name => {
  const header = headerFor(name)
  const format = createFormat(name, header.logId)
  const contentStart = format.encodeHeader(header).length
  const { bytes, ends } = write(
    format,
    name,
    SIZES.map((size, i) => [
      { entries: [{ payload: Buffer.alloc(size, i + 65), term: i, timestamp: i }], transactionId: undefined },
    ]),
  )
  /** Each commit records the previous one as synced, so all but the last are known to be durable. */
  const durableEnd = ends.at(-2)!
  const lastIndex = header.firstIndex + SIZES.length - 1
  const scan = (content: Buffer) =>
    runWalkInMemory(
      content,
      scanSegment(format, header, { contentStart, fileBytes: content.length }),
      ({ length }) => length,
    )

  /** With `closed`, the manifest records a clean shutdown at the end of `bytes`. */
  function setUp(content: Buffer, { closed = false, ...more }: { closed?: boolean } & Partial<TailContext> = {}) {
    const fs = new SimulatedFileSystem()
    fs.place(PATH, content)
    const { id, firstIndex } = header
    const newest: SegmentFile = { path: PATH, id, firstIndex, header, contentStart, fileBytes: content.length }
    const nothing = { ...recoveryPointAt(0, scan(bytes).end), offset: 0, index: 0, commitOffset: 0 }
    const recoveryPoint = closed ? recoveryPointAt(id, scan(bytes).end) : nothing
    const manifest = { logId: header.logId, closed, epochs: [header.epoch], recoveryPoint } as unknown as Manifest
    const context = { format, manifest, linked: [newest], firstIndex, watermark: undefined, strict: false, ...more }
    const file = fs.openSync(PATH)
    return { fs, file, newest, examine: () => examineTail(file, context) }
  }

  it('verifies only the last commit after a clean shutdown', async () => {
    const { examine } = setUp(Buffer.concat([bytes, Buffer.alloc(5000)]), { closed: true })
    const { isClean, report } = await examine()
    expect([isClean, report.end.offset, report.end.lastIndex]).toEqual([true, bytes.length, lastIndex])
    expect(report.commits).toEqual([])
  })

  it('runs recovery if bytes follow the clean-shutdown offset', async () => {
    const { examine } = setUp(Buffer.concat([bytes, Buffer.from('{"x')]), { closed: true })
    const { isClean, report } = await examine()
    expect([isClean, report.end.offset]).toEqual([false, bytes.length])
    expect(report.corruption?.bytes).toBe(3)
  })

  it('keeps the durable commits and copies the rest unchanged', async () => {
    const { fs, file, newest, examine } = setUp(bytes)
    const finding = await examine()
    expect([finding.isClean, finding.provenEnd]).toEqual([false, durableEnd])
    const split = await splitTail(file, format, newest, finding)
    expect(split.kept).toMatchObject({ offset: durableEnd, lastIndex: lastIndex - 1, lastTerm: SIZES.length - 2 })
    expect(split.copied).toMatchObject([{ offset: durableEnd, end: bytes.length, firstIndex: lastIndex }])
    const next = { ...header, id: header.id + 1, firstIndex: lastIndex, salt: '0'.repeat(32) }
    fs.place('/next', format.encodeHeader(next))
    const target = await fs.open('/next', 'write')
    const end = await copyCommits(file, format, newest, split, { file: target, header: next, contentStart })
    const copy = fs.contents('/next')
    const report = runWalkInMemory(
      copy,
      scanSegment(format, next, { contentStart, fileBytes: copy.length }),
      ({ length }) => length,
    )
    expect(report).toMatchObject({
      corruption: undefined,
      end: { offset: end.offset, lastIndex, lastTerm: SIZES.length - 1 },
    })
    expect(copy.includes(bytes.subarray(durableEnd + 70, durableEnd + 120))).toBe(true)
  })

  it('discards a torn commit unless recovery is strict', async () => {
    const torn = bytes.subarray(0, durableEnd + 20)
    const { isClean, report } = await setUp(torn).examine()
    expect([isClean, report.end.offset, report.end.lastIndex]).toEqual([false, durableEnd, lastIndex - 1])
    const error = await walError(setUp(torn, { strict: true }).examine(), 'WAL_CORRUPT')
    expect(error).toMatchObject({ kind: 'torn', segment: PATH, offset: durableEnd, firstIndex: lastIndex })
  })

  it('rejects corruption of durable data', async () => {
    const corrupted = Buffer.from(bytes)
    corrupted[ends[0]! + 60]! ^= 1
    const error = await walError(setUp(corrupted).examine(), 'WAL_CORRUPT')
    expect(error).toMatchObject({ kind: 'corrupt', offset: ends[0], firstIndex: header.firstIndex + 1 })
    // A backup's copy of the newest segment lacks the entries that were appended since.
    expect(error.message).not.toMatch(/restore the file/i)
  })

  it('rejects a segment that ends before the watermark of its epoch', async () => {
    const watermark = { epoch: header.epoch, segmentId: header.id, offset: bytes.length, index: lastIndex }
    await expect(setUp(bytes, { watermark }).examine()).resolves.toMatchObject({ provenEnd: bytes.length })
    const older = bytes.subarray(0, durableEnd)
    await walError(setUp(older, { watermark }).examine(), 'WAL_CORRUPT')
    await walError(setUp(older, { watermark: { ...watermark, offset: 0 } }).examine(), 'WAL_CORRUPT')
    // An offset in another segment and epoch does not apply.
    const other = { ...watermark, epoch: { counter: 9, id: 'f'.repeat(16), startIndex: 1 }, segmentId: 9 }
    await expect(setUp(older, { watermark: { ...other, index: 0 } }).examine()).resolves.toMatchObject({
      isClean: false,
    })
  })

  it('replaces a segment without a valid commit', async () => {
    const { isClean, report } = await setUp(bytes.subarray(0, contentStart)).examine()
    expect([isClean, report.end.lastIndex]).toEqual([false, header.firstIndex - 1])
  })
})
