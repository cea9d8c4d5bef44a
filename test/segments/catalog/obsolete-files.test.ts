import { describe, expect, it } from 'vitest'
import { backupWal, repairWal, verifyWal } from '../../../src/admin/index.js'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { openLog } from '../../helpers/open-log.js'

describe.each(['header-cache', 'header-cache.tmp', 'header-cache~2.tmp'])('a leftover %s', name => {
  it('is no finding for the tools, and the next writer deletes it without a warning', async () => {
    const fileSystem = new SimulatedFileSystem()
    const first = await openLog(fileSystem, { directory: '/log' })
    await first.append('one')
    await first.close()
    fileSystem.place(`/log/${name}`, Buffer.from('WALRUSIV'))

    expect((await verifyWal('/log', { fileSystem })).findings).toEqual([])
    await backupWal('/log', '/backup', { fileSystem })
    await repairWal('/log', { strategy: 'salvage', dryRun: false, output: '/repaired', fileSystem })
    const { logger, lines } = fakeLogger()
    await using wal = await openLog(fileSystem, { directory: '/log', logger })
    expect((await wal.get(1)).data).toBe('one')
    expect(lines.filter(({ level }) => level === 'warn')).toEqual([])
    for (const directory of ['/log', '/backup', '/repaired'])
      expect(await fileSystem.list(directory)).not.toContain(name)
  })
})
