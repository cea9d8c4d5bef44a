import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openLog } from '../../helpers/open-log.js'

it.each([
  { key: 'removed', outcomes: ['WAL_FAILED', 'WAL_FAILED'], versions: [1, 2] },
  { key: 'new', outcomes: ['WAL_NO_SPACE', 3], versions: [1, 2, 1] },
])(
  'does not reuse versions if truncateBefore() fails before an append to a $key key',
  async ({ key, outcomes, versions }) => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { reserveBytes: 0 })
    await wal.appendBatch(['a', 'b'], { key: 'removed' })
    fs.failNth(1, {
      error: 'ENOSPC',
      sticky: true,
      filter: ({ kind, path }) => kind === 'write' && path.includes('manifest'),
    })
    const calls = [wal.truncateBefore(3), wal.append('c', { key })].map(call => call.catch(error => error.code))
    await calls[0]
    fs.clearFaults()
    expect(await Promise.all(calls)).toEqual(outcomes)
    await wal.close()
    await using reopened = await openLog(fs)
    expect((await reopened.replay().toArray()).map(entry => entry.version)).toEqual(versions)
  },
)
