import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { segmentsIn } from '../../helpers/small-log.js'

const track = closeAfterEach(() => undefined)

it.each([
  ['write', 1, 'ENOSPC', 'WAL_NO_SPACE', 1],
  ['write', 2, 'ENOSPC', undefined, 2],
  ['sync', 1, 'EIO', 'WAL_FAILED', 1],
  ['sync', 2, 'EIO', 'WAL_FAILED', 2],
] as const)('never moves firstIndex back if manifest %s %i fails with %s', async (kind, nth, error, code, expected) => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await Promise.all([wal.append('a'), wal.rotate(), wal.append('b')])
  let highest = 0
  fs.onOperation = () => {
    highest = Math.max(highest, wal.firstIndex)
  }
  fs.failNth(nth, { error, sticky: true, filter: each => each.kind === kind && each.path.includes('manifest') })
  expect(await wal.truncateBefore(2).catch(error => error.code)).toBe(code)
  expect([highest, wal.firstIndex]).toEqual([expected, expected])
  // One slot still needs the old segment.
  expect(await segmentsIn(fs)).toHaveLength(2)

  fs.clearFaults()
  if (error === 'ENOSPC') {
    await wal.append('c')
    expect(await segmentsIn(fs)).toEqual(wal.segments().map(({ path }) => path))
  }
  expect(track(await openLog(fs.crash({ seed: 0 }))).firstIndex).toBeGreaterThanOrEqual(expected)
})
