import { expect, it } from 'vitest'
import { openLog } from '../../helpers/open-log.js'

const HEADER_BYTES = 4096

it('segmentMaxBytes includes commit framing but not the segment header', async () => {
  for (let segmentMaxBytes = 2000; segmentMaxBytes < 2200; segmentMaxBytes++) {
    const wal = await openLog(undefined, { segmentMaxBytes })
    while (wal.segments().length === 1) await wal.append('x'.repeat(100))
    expect(wal.segments()[0]!.bytes).toBeLessThanOrEqual(HEADER_BYTES + segmentMaxBytes)
    await wal.close()
  }
})
