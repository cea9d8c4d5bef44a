import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openLog } from '../../helpers/open-log.js'

describe.each(['manifest', 'watermark', 'consumers/view'])('%s', name => {
  it.each([4096, 4100, 4608, 6656, 8191])(
    'recovers from a file shortened to %i bytes while the log was closed',
    async size => {
      const fs = new SimulatedFileSystem()
      const first = await openLog(fs)
      await first.appendBatch(['one', 'two'])
      await first.consumer('view').checkpoint(1)
      await first.close()
      const path = `/log/${name}`
      fs.place(path, fs.contents(path).subarray(0, size))

      const wal = await openLog(fs)
      expect(await wal.append('three')).toBe(3)
      await wal.consumer('view').checkpoint(2)
      await wal.close()
      expect(fs.contents(path)).toHaveLength(8192)
      expect(await verifyWal('/log', { fileSystem: fs })).toMatchObject({ ok: true, entries: 3 })
    },
  )
})
