import { describe, expect, test } from 'vitest'
import type { Manifest } from '../../../src/codec/metadata/manifest.js'
import type { Epoch, SegmentHeader } from '../../../src/codec/record/format.js'
import { WalError } from '../../../src/common/errors.js'
import { buildChain, claimBound } from '../../../src/segments/catalog/chain.js'
import type { SegmentFile } from '../../../src/segments/model/segment.js'

const makeEpoch = (counter: number, startIndex = 1): Epoch => ({ counter, id: `${counter}`.repeat(16), startIndex })

/** A segment that links to segment `id - 1`, with optional overrides. */
function segment(
  id: number,
  firstIndex: number,
  patch: Partial<SegmentHeader> & { file?: Partial<SegmentFile> } = {},
): SegmentFile {
  const { file, ...rest } = patch
  const header = {
    logId: 'log',
    id,
    firstIndex,
    epoch: makeEpoch(1),
    begins: id === 1,
    predecessor: id === 1 ? undefined : linkTo(id - 1, firstIndex - 1),
    ...rest,
  } as SegmentHeader
  return { path: `/log/${id}`, id, firstIndex, header, contentStart: 4096, fileBytes: 10_000, ...file }
}

function linkTo(id: number, lastIndex: number, endOffset = 9000): NonNullable<SegmentHeader['predecessor']> {
  return { id, lastIndex, endOffset } as NonNullable<SegmentHeader['predecessor']>
}

const manifest = (patch: Partial<Manifest> = {}) =>
  ({
    logId: 'log',
    firstIndex: 1,
    newestId: 1,
    epochs: [makeEpoch(1)],
    recoveryPoint: { index: 0 },
    ...patch,
  }) as Manifest

const ids = (files: readonly SegmentFile[]) => files.map(({ id }) => id)

function chainError(files: SegmentFile[], current = manifest()): WalError {
  try {
    buildChain(files, current)
  } catch (error) {
    if (error instanceof WalError && error.code === 'WAL_CORRUPT') return error
    throw error
  }
  throw new Error('the chain was accepted')
}

describe('buildChain()', () => {
  const three = [segment(1, 1), segment(2, 11), segment(3, 21)]

  test('follows the links regardless of file order', () => {
    for (const files of [three, [...three].reverse()]) {
      const chain = buildChain(files, manifest({ newestId: 3 }))
      expect(ids(chain.linked)).toEqual([1, 2, 3])
      expect([chain.firstIndex, chain.below, chain.dead]).toEqual([1, [], []])
    }
  })

  test('returns an empty chain after an interrupted creation', () => {
    expect(buildChain([], manifest({ newestId: 0, firstIndex: 7 }))).toEqual({
      linked: [],
      firstIndex: 7,
      below: [],
      dead: [],
    })
  })

  test('includes a segment newer than the manifest after an interrupted rotation', () => {
    expect(ids(buildChain(three, manifest({ newestId: 2 })).linked)).toEqual([1, 2, 3])
  })

  test('excludes segments before the first index, whether or not they exist', () => {
    const chain = buildChain(three, manifest({ newestId: 3, firstIndex: 15 }))
    expect([ids(chain.linked), ids(chain.below), chain.firstIndex]).toEqual([[2, 3], [1], 15])
    expect(ids(buildChain(three.slice(1), manifest({ newestId: 3, firstIndex: 11 })).linked)).toEqual([2, 3])
  })

  test('requires the segment that contains the first index', () => {
    expect(chainError(three.slice(1), manifest({ newestId: 3, firstIndex: 10 }))).toMatchObject({
      kind: 'missing',
      firstIndex: 10,
      lastIndex: 10,
    })
  })

  test('classifies a truncated segment of an older epoch as dead', () => {
    const truncation = segment(4, 15, { epoch: makeEpoch(2, 15), predecessor: linkTo(2, 14) })
    const chain = buildChain([...three, truncation], manifest({ newestId: 3 }))
    expect([ids(chain.linked), ids(chain.dead)]).toEqual([[1, 2, 4], [3]])
  })

  test('classifies a segment that recovery replaced as dead', () => {
    const replaced = segment(4, 21, { epoch: makeEpoch(2, 21), predecessor: linkTo(2, 20) })
    const chain = buildChain([...three, replaced], manifest({ newestId: 3 }))
    expect([ids(chain.linked), ids(chain.dead)]).toEqual([[1, 2, 4], [3]])
  })

  test('starts at the newest segment after a reset that the manifest does not record', () => {
    const reset = segment(4, 100, { begins: true, predecessor: undefined, epoch: makeEpoch(2, 100) })
    const chain = buildChain([...three, reset], manifest({ newestId: 3 }))
    expect([ids(chain.linked), chain.firstIndex, ids(chain.below)]).toEqual([[4], 100, [1, 2, 3]])
  })

  const invalid: [string, SegmentFile[], Partial<Manifest>, object][] = [
    ['an empty directory if the manifest names a segment', [], { newestId: 1 }, { kind: 'missing' }],
    ['a missing newest segment', three.slice(0, 2), { newestId: 3 }, { kind: 'missing' }],
    [
      'a missing middle segment',
      [three[0], three[2]] as SegmentFile[],
      { newestId: 3 },
      { kind: 'missing', lastIndex: 20 },
    ],
    [
      'a missing first segment',
      [segment(2, 11, { begins: true, predecessor: undefined })],
      { newestId: 2 },
      { kind: 'missing', lastIndex: 10 },
    ],
    ['another log', [segment(1, 1, { logId: 'other' })], {}, { kind: 'foreign', segment: '/log/1' }],
    ['an ID that differs from the file name', [segment(1, 1, { id: 2 })], {}, { kind: 'duplicate' }],
    ['a first index that differs from the file name', [segment(1, 1, { firstIndex: 2 })], {}, { kind: 'duplicate' }],
    [
      'an unlinked segment of the current epoch',
      [...three, segment(4, 21, { predecessor: linkTo(2, 20) })],
      { newestId: 4 },
      { kind: 'duplicate', segment: '/log/3' },
    ],
    [
      'non-contiguous indexes',
      [segment(1, 1), segment(2, 12, { predecessor: linkTo(1, 10) })],
      { newestId: 2 },
      { kind: 'missing' },
    ],
    [
      'a predecessor that starts after its successor',
      [segment(1, 15), segment(2, 11, { predecessor: linkTo(1, 10) })],
      { newestId: 2 },
      { kind: 'index', segment: '/log/1' },
    ],
    [
      'a segment shorter than its successor records',
      [segment(1, 1, { file: { fileBytes: 8999 } }), segment(2, 11)],
      { newestId: 2 },
      { kind: 'corrupt', offset: 8999, firstIndex: 1, lastIndex: 10 },
    ],
    [
      'two files with the same segment ID',
      [...three, segment(2, 12, { file: { path: '/log/2 again' } })],
      { newestId: 3 },
      { kind: 'duplicate', segment: '/log/2 again' },
    ],
    [
      'a predecessor with a higher ID',
      [segment(1, 1), segment(2, 11, { predecessor: linkTo(32_773, 10) })],
      { newestId: 2 },
      { kind: 'corrupt', segment: '/log/2' },
    ],
    [
      'an epoch ID that differs from the manifest',
      three,
      { newestId: 3, epochs: [{ ...makeEpoch(1), id: 'f'.repeat(16) }] },
      { kind: 'foreign', segment: '/log/3' },
    ],
    [
      'an epoch missing from a manifest that covers the segment',
      [segment(1, 1), segment(2, 11, { epoch: makeEpoch(2) })],
      { newestId: 2 },
      { kind: 'foreign', segment: '/log/2' },
    ],
    [
      'a decreasing epoch',
      [segment(1, 1, { epoch: makeEpoch(2) }), segment(2, 11)],
      { newestId: 2, epochs: [makeEpoch(1), makeEpoch(2)] },
      { kind: 'foreign' },
    ],
    [
      'a diverged segment with the same epoch counter',
      [segment(1, 1, { epoch: { ...makeEpoch(1), id: 'f'.repeat(16) } }), segment(2, 11)],
      { newestId: 2 },
      { kind: 'foreign' },
    ],
    [
      'a diverged segment whose epoch is older than the manifest records',
      [segment(1, 1, { epoch: { ...makeEpoch(1), id: 'f'.repeat(16) } }), segment(2, 11)],
      { newestId: 2, epochs: [makeEpoch(3)] },
      { kind: 'foreign', segment: '/log/1' },
    ],
  ]
  test.each(invalid)('rejects %s', (_what, files, patch, expected) => {
    const error = chainError(files, manifest(patch))
    expect(error).toMatchObject(expected)
    expect(error.message).toMatch(/[.?!] See walrus-wal\/docs\/reference\/errors\.md#wal_corrupt$/)
  })
})

describe('the bound of a durability claim', () => {
  const claim = { epoch: makeEpoch(2, 11), segmentId: 3, offset: 5000, index: 30 }
  const makeChain = (...epochs: Epoch[]) => epochs.map((epoch, i) => segment(i + 1, 1 + i * 10, { epoch }))

  test('covers offset and index in the same segment and epoch', () => {
    expect(claimBound(claim, makeChain(makeEpoch(1), makeEpoch(2), makeEpoch(2, 11)))).toEqual({
      offset: 5000,
      lastIndex: 30,
    })
  })

  test('has no offset in another segment', () => {
    expect(claimBound(claim, makeChain(makeEpoch(2), makeEpoch(2, 11)))).toEqual({ offset: 0, lastIndex: 30 })
  })

  test('ends before the start of every later epoch', () => {
    expect(claimBound(claim, makeChain(makeEpoch(2), makeEpoch(3, 26), makeEpoch(4, 22)))).toEqual({
      offset: 0,
      lastIndex: 21,
    })
    expect(claimBound(claim, makeChain(makeEpoch(2), makeEpoch(3, 99)))).toEqual({ offset: 0, lastIndex: 30 })
  })

  test('has no offset in a diverged epoch with the same counter', () => {
    const other = { ...makeEpoch(2, 11), id: 'f'.repeat(16) }
    expect(claimBound(claim, makeChain(makeEpoch(1), makeEpoch(2), other)).offset).toBe(0)
  })
})
