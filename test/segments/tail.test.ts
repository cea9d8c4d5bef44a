import { describe, expect, it } from 'vitest'
import { createFormat } from '../../src/codec/create-format.js'
import type { Manifest } from '../../src/codec/metadata/manifest.js'
import { recoveryPointAt } from '../../src/segments/model/ends.js'
import type { SegmentFile } from '../../src/segments/model/segment.js'
import { scanSegment } from '../../src/segments/reading/scan.js'
import { copyCommits, examineTail, splitTail, type TailContext } from '../../src/segments/recovery/tail.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { formats, headerFor } from '../codec/segment-bytes.js'
import { driveOver, write } from '../codec/written-segment.js'
import { walError } from '../helpers/waiting.js'

const PATH = '/newest'
const SIZES = [10, 200, 3000, 50]

describe.each(formats.map(name => [name] as const))("the newest segment as an opening finds it, format '%s'", name => {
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
  /** Each commit proves what lies before it, so all but the last are known to have been durable. */
  const proven = ends.at(-2)!
  const lastIndex = header.firstIndex + SIZES.length - 1
  const scan = (content: Buffer) =>
    driveOver(content, scanSegment(format, header, { contentStart, fileBytes: content.length }), ({ length }) => length)

  /** `closed`: the manifest says so, and where. */
  function found(content: Buffer, { closed = false, ...more }: { closed?: boolean } & Partial<TailContext> = {}) {
    const fs = new SimulatedFileSystem()
    fs.place(PATH, content)
    const { id, firstIndex } = header
    const newest: SegmentFile = { path: PATH, id, firstIndex, header, contentStart, fileBytes: content.length }
    const nothing = { ...recoveryPointAt(0, scan(bytes).end), offset: 0, index: 0, commitOffset: 0 }
    const recoveryPoint = closed ? recoveryPointAt(id, scan(bytes).end) : nothing
    const manifest = { logId: header.logId, closed, epochs: [header.epoch], recoveryPoint } as unknown as Manifest
    const context = { format, manifest, linked: [newest], firstIndex, mark: undefined, strict: false, ...more }
    const file = fs.openSync(PATH)
    return { fs, file, newest, examine: () => examineTail(file, context) }
  }

  it('goes on where a log was closed in order, after a look at its last commit only', async () => {
    const { examine, fs } = found(Buffer.concat([bytes, Buffer.alloc(5000)]), { closed: true })
    const read: number[] = []
    fs.onOperation = () => read.push(1)
    const { decision, report } = await examine()
    expect([decision, report.end.offset, report.end.lastIndex]).toEqual(['continue', bytes.length, lastIndex])
    expect(report.commits).toEqual([])
  })

  it('does not believe a close behind which something stands', async () => {
    const { examine } = found(Buffer.concat([bytes, Buffer.from('{"x')]), { closed: true })
    const { decision, report } = await examine()
    expect([decision, report.end.offset]).toEqual(['succeed', bytes.length])
    expect(report.damage?.bytes).toBe(3)
  })

  it('keeps what is proven and copies the rest, entry for entry', async () => {
    const { fs, file, newest, examine } = found(bytes)
    const finding = await examine()
    expect([finding.decision, finding.provenEnd]).toEqual(['succeed', proven])
    const cut = await splitTail(file, format, newest, finding)
    expect(cut.kept).toMatchObject({ offset: proven, lastIndex: lastIndex - 1, lastTerm: SIZES.length - 2 })
    expect(cut.copied).toMatchObject([{ offset: proven, end: bytes.length, firstIndex: lastIndex }])
    const next = { ...header, id: header.id + 1, firstIndex: lastIndex, salt: '0'.repeat(32) }
    fs.place('/next', format.encodeHeader(next))
    const target = await fs.open('/next', 'write')
    const end = await copyCommits(file, format, newest, cut, { file: target, header: next, contentStart })
    const copy = fs.contents('/next')
    const report = driveOver(
      copy,
      scanSegment(format, next, { contentStart, fileBytes: copy.length }),
      ({ length }) => length,
    )
    expect(report).toMatchObject({
      damage: undefined,
      end: { offset: end.offset, lastIndex, lastTerm: SIZES.length - 1 },
    })
    expect(copy.includes(bytes.subarray(proven + 70, proven + 120))).toBe(true)
  })

  it('leaves a torn commit out, unless recovery is strict', async () => {
    const torn = bytes.subarray(0, proven + 20)
    const { decision, report } = await found(torn).examine()
    expect([decision, report.end.offset, report.end.lastIndex]).toEqual(['succeed', proven, lastIndex - 1])
    const error = await walError(found(torn, { strict: true }).examine(), 'WAL_CORRUPT')
    expect(error).toMatchObject({ kind: 'torn', segment: PATH, offset: proven, firstIndex: lastIndex })
  })

  it('refuses damage below what had been durable', async () => {
    const damaged = Buffer.from(bytes)
    damaged[ends[0]! + 60]! ^= 1
    const error = await walError(found(damaged).examine(), 'WAL_CORRUPT')
    expect(error).toMatchObject({ kind: 'corrupt', offset: ends[0], firstIndex: header.firstIndex + 1 })
  })

  it('refuses a segment that ends below a mark of its own epoch: it is an older copy', async () => {
    const mark = { epoch: header.epoch, segmentId: header.id, offset: bytes.length, index: lastIndex }
    await expect(found(bytes, { mark }).examine()).resolves.toMatchObject({ provenEnd: bytes.length })
    const older = bytes.subarray(0, proven)
    await walError(found(older, { mark }).examine(), 'WAL_CORRUPT')
    await walError(found(older, { mark: { ...mark, offset: 0 } }).examine(), 'WAL_CORRUPT')
    // What a later epoch was told binds nobody here.
    const other = { ...mark, epoch: { counter: 9, id: 'f'.repeat(16), startIndex: 1 }, segmentId: 9 }
    await expect(found(older, { mark: { ...other, index: 0 } }).examine()).resolves.toMatchObject({
      decision: 'succeed',
    })
  })

  it('replaces a segment in which nothing is whole', async () => {
    const { decision, report } = await found(bytes.subarray(0, contentStart)).examine()
    expect([decision, report.end.lastIndex]).toEqual(['replace', header.firstIndex - 1])
  })
})
