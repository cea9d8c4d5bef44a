import { describe, expect, test } from 'vitest'
import { classifyNames, indexName, parseSegmentName, segmentName } from '../../../src/segments/model/name.js'
import fc from '../../helpers/fast-check.js'

const number = fc.integer({ min: 1, max: Number.MAX_SAFE_INTEGER })

describe('segment file names', () => {
  test('round-trip and sort numerically', () => {
    fc.assert(
      fc.property(number, number, number, number, (a, b, c, d) => {
        expect(parseSegmentName(segmentName(a, b))).toEqual({ id: a, firstIndex: b })
        const [one, other] = [segmentName(a, b), segmentName(c, d)]
        if (a !== c) expect(one < other).toBe(a < c)
      }),
    )
  })

  test.each([
    ['1-1.wal'],
    ['0000000000000001-0000000000000001.WAL'],
    ['0000000000000001-0000000000000001.wal.bak'],
    ['0000000000000001-0000000000000001.wal\n'],
    [' 0000000000000001-0000000000000001.wal'],
    ['00000000000000001-0000000000000001.wal'],
    ['0000000000000001_0000000000000001.wal'],
    ['000000000000000a-0000000000000001.wal'],
    ['٠000000000000001-0000000000000001.wal'],
    [''],
  ])('do not match %j', name => {
    expect(parseSegmentName(name)).toBe(undefined)
  })

  test('classify each directory entry exactly once', () => {
    const own = [
      'manifest',
      'watermark',
      'lock',
      'consumers',
      'reserve-1',
      'reserve-4',
      'next.tmp',
      'manifest.tmp',
      'watermark.tmp',
    ]
    fc.assert(
      fc.property(
        fc.uniqueArray(
          fc.oneof(
            fc.string(),
            fc.constantFrom(...own),
            number.map(n => segmentName(n, n)),
          ),
        ),
        names => {
          const catalog = classifyNames(names)
          const segments = catalog.segments.map(({ name }) => name)
          const known = [...segments, ...catalog.temporary, ...catalog.indexes, ...catalog.foreign]
          const quiet = names.filter(name =>
            ['manifest', 'watermark', 'lock', 'consumers', 'reserve-1', 'reserve-4'].includes(name),
          )
          expect([...known, ...quiet].sort()).toEqual([...names].sort())
          expect(catalog.hasManifest).toBe(names.includes('manifest'))
          const ids = catalog.segments.map(({ id }) => id)
          expect(ids).toEqual([...ids].sort((a, b) => a - b))
        },
      ),
    )
  })

  test('determine the index file name', () => {
    const name = indexName(`/log/${segmentName(3, 7)}`)
    expect(name).toBe('/log/0000000000000003-0000000000000007.idx')
    expect(classifyNames([name.slice(5)]).indexes).toHaveLength(1)
  })
})
