import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openBytes } from '../../helpers/open-log.js'

describe('opening after a crash', () => {
  it('gets past an unfinished segment whose temporary name it needs itself', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs)
    await wal.append('kept')
    fs.place('/log/next.tmp', Buffer.from('the beginning of a segment'))
    const reopened = await openBytes(fs.crash({ seed: 0 }))
    expect(reopened.lastIndex).toBe(1)
  })

  it('gets past an unfinished manifest', async () => {
    const fs = new SimulatedFileSystem()
    await fs.createDirectory('/log')
    await fs.syncDirectory('/')
    fs.place('/log/manifest.tmp', Buffer.from('the beginning of a manifest'))
    const wal = await openBytes(fs)
    expect(await wal.append('first')).toBe(1)
  })
})

describe('a clock', () => {
  it('may be any object: its methods are called on it', async () => {
    const wal = await openBytes(undefined, { clock: new ManualClock() })
    expect(await wal.append('first' as never)).toBe(1)
  })
})
