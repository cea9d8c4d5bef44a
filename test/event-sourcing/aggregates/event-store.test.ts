// The refusal at the open is in test/contract/holds-suite.ts.
import { describe, expect, it } from 'vitest'
import { copyWal, trimWal } from '../../../src/extensions/admin/index.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { aggregates, text, type Wal } from '../../../src/index.js'
import { openLog } from '../../helpers/open-log.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

const retention = { maxSegments: 2 }
const counters = (wal: Wal<string>) => aggregates(wal, { initial: () => 0, evolve: count => count + 1 })

async function eventStore() {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  await counters(wal).update('k', () => ['event'])
  return { fs, wal }
}

describe('a log that aggregates() has used', () => {
  it('refuses retention after power loss that follows its first event', async () => {
    const { fs, wal } = await eventStore()
    await walError(openLog(fs.crashImage({ seed: 1 }), { retention }), 'WAL_INVALID_OPTION')
    await wal.close()
  })

  it('is trimmed only with force', async () => {
    const { fs: fileSystem, wal } = await eventStore()
    await wal.rotate()
    await wal.close()
    await walError(trimWal('/log', { keepBytes: 0, fileSystem }), 'WAL_UNSUPPORTED')
    expect(await trimWal('/log', { keepBytes: 0, force: true, fileSystem })).toMatchObject({ firstIndex: 2 })
  })

  it('passes that on to a backup and a copy, unless the copy has retention', async () => {
    const { fs, wal } = await eventStore()
    await wal.backup('/backup')
    for (const options of [{ directory: '/copy' }, { directory: '/bounded', retention }]) {
      await using copy = await openLog(fs, options)
      await copyWal(wal, copy)
    }
    await wal.close()

    for (const directory of ['/backup', '/copy'])
      await walError(openLog(fs, { directory, retention }), 'WAL_INVALID_OPTION')
    await using bounded = await openLog(fs, { directory: '/bounded', retention })
    expect(bounded.lastIndex).toBe(1)
  })

  it.runIf(CAN_SHARE)('refuses a process that joins it with retention', async () => {
    const directory = tempDirectory('holds')
    const serve = (owned: Wal<string>) => ({ add: () => counters(owned).update('k', () => ['event']) })
    await using owner = await shareWal(directory, { encoding: text(), serve })
    await owner.call('add')
    await walError(shareWal(directory, { encoding: text(), retention }), 'WAL_INVALID_OPTION')
  })
})
