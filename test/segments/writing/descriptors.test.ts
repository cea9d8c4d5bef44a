import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openLog } from '../../helpers/open-log.js'

describe('rotation without a free descriptor', () => {
  it.each(['EMFILE', 'ENFILE'] as const)('continues in the old segment after %s', async error => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { rotation: { maxEntries: 2 } })
    await wal.append('1')
    fs.failNth(1, { error, sticky: true, filter: ({ kind }) => kind === 'open' || kind === 'create' })
    await wal.append('2')
    await wal.append('3')
    await wal.append('4')
    await wal.rotate().catch(() => undefined)
    await wal.append('5')
    expect(wal.status).toBe('open')
    fs.clearFaults()
    await wal.append('6')
    await wal.append('7')
    expect(wal.segments().length).toBeGreaterThan(1)
    const reopened = await openLog(fs.crash({ seed: 0 }))
    const read: string[] = []
    for await (const { data } of reopened.replay()) read.push(data)
    expect(read).toEqual(['1', '2', '3', '4', '5', '6', '7'])
  })
})
