import { expect, it } from 'vitest'
import { json, openWal } from '../../../src/index.js'
import { SimulatedFileSystem } from '../../../src/testing/index.js'

it.each(['never', { intervalMs: 60_000 }] as const)(
  'syncs the committed entries if the disk fills during close(), with sync: %j',
  async sync => {
    const fileSystem = new SimulatedFileSystem()
    const options = { encoding: json<number>(), sync }
    const wal = await openWal('/log', { ...options, fileSystem })
    await wal.appendBatch([1, 2])
    fileSystem.failNth(1, { error: 'ENOSPC', filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal') })
    wal.submit(3)
    await expect(wal.close()).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })

    const rebooted = await openWal('/log', { ...options, fileSystem: fileSystem.crash({ seed: 0 }) })
    expect(await rebooted.replay().toArray()).toMatchObject([{ data: 1 }, { data: 2 }])
    await rebooted.close()
  },
)
