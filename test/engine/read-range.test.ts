import { describe, expect, it } from 'vitest'
import type { CursorOptions } from '../../src/common/backend/cursor.js'
import { asChunk } from '../../src/engine/reading/as-chunk.js'
import { ReadRange } from '../../src/engine/reading/read-range.js'

/** A read of a log with the entries 1 to 10. */
function read(options: Partial<CursorOptions<unknown>>) {
  const bounds = { firstIndex: 1, lastIndex: 10, committedIndex: 10, endAtTruncation: 0 }
  const log = { ...bounds, name: 'log', failure: undefined, refusesReads: false }
  return { log, range: new ReadRange(log, { live: false, ...options }) }
}

describe('a read from the start', () => {
  it.each([
    { firstIndex: 11, lowestIndex: 11 },
    { firstIndex: 12, lowestIndex: 1 },
  ])('passes only the entries that the log had at the call, with firstIndex $firstIndex', expected => {
    const { log, range } = read({ live: true })
    log.firstIndex = expected.firstIndex
    expect(range.lowestIndex).toBe(expected.lowestIndex)
  })

  it('passes no deleted entry after its first chunk', () => {
    const { log, range } = read({ live: true })
    range.movePast(asChunk([], 1, 2))
    log.firstIndex = 6
    expect(range.lowestIndex).toBe(3)
  })

  it('stays behind if the deletion follows an append that it lacks', () => {
    const { log, range } = read({ failsIfErased: true })
    Object.assign(log, { firstIndex: 6, endAtTruncation: 11 })
    expect(range.lowestIndex).toBe(1)
  })
})

describe('after truncateAfter(5)', () => {
  it.each([
    { name: 'a tail continues', options: { live: true, from: 4 }, from: 4, to: Infinity },
    { name: 'a replay ends at the cut', options: { from: 4 }, from: 4, to: 5, wasCut: true },
    { name: 'a tail keeps an end that the log never had', options: { live: true, to: 20 }, from: 1, to: 20 },
    { name: 'a reverse read begins at the cut', options: { reverse: true }, from: 1, to: 5 },
    { name: 'a reader that has entry 6 fails', options: { live: true, from: 7 }, from: 7, to: Infinity, isLost: true },
  ])('$name', ({ options, from, to, wasCut = false, isLost = false }) => {
    const { range } = read(options)
    const error = range.truncate(5, { lastIndex: 5, previousLastIndex: 10, hasRemovedEntries: true }, range.from)
    expect([range.from, range.to, range.wasCut]).toEqual([from, to, wasCut])
    expect(error?.code).toBe(isLost ? 'WAL_TRUNCATED' : undefined)
  })
})
