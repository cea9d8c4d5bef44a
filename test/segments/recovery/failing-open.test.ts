import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'
import { openBytes } from '../../helpers/open-log.js'

describe('a failed open', () => {
  it.each([
    [
      'the watermark cannot be created',
      ({ kind, path }: SimulatedOperation) => kind === 'create' && path === '/log/watermark',
    ],
    ['the directory cannot be synced', ({ kind }: SimulatedOperation) => kind === 'syncDirectory'],
  ])('leaves no file open when %s', async (_, filter) => {
    for (let nth = 1; ; nth++) {
      const fs = new SimulatedFileSystem()
      const fault = fs.failNth(nth, { filter })
      const opened = await openBytes(fs).catch(() => undefined)
      await opened?.close()
      if (fault.fired === 0) return
      expect(fs.openFiles).toBe(0)
    }
  })

  it('creates no manifest until the directory entry is durable', async () => {
    const fs = new SimulatedFileSystem()
    fs.failNth(1, {
      filter: ({ kind, path }) => kind === 'syncDirectory' && path === '/',
      sticky: true,
      harmless: true,
    })
    for (let attempt = 0; attempt < 3; attempt++) await expect(openBytes(fs)).rejects.toMatchObject({ code: 'WAL_IO' })
    fs.clearFaults()
    const wal = await openBytes(fs)
    await wal.append('kept')
    const reopened = await openBytes(fs.crash({ seed: 0 }))
    expect(reopened.lastIndex).toBe(1)
  })
})
