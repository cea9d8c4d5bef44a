import { expect, it, onTestFinished } from 'vitest'
import { openWal, text } from '../../../src/index.js'
import { SimulatedFileSystem } from '../../../src/testing/index.js'

it.each(['always', 'never'] as const)(
  'sync() does not wait for space if a full log has stored every accepted entry, with sync: %j',
  async sync => {
    const fileSystem = new SimulatedFileSystem()
    const options = { encoding: text(), sync, retention: { maxBytes: 1 << 20, holdForConsumers: ['absent'] } }
    const wal = await openWal('/log', { ...options, fileSystem })
    onTestFinished(() => wal.close())
    const fill = async () => {
      for (;;) await wal.append('x'.repeat(10_000))
    }
    await expect(fill()).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })

    await wal.sync()
    expect(wal.status).toBe('paused')
    const rebooted = await openWal('/log', { ...options, fileSystem: fileSystem.crashImage({ seed: 0 }) })
    expect(rebooted.lastIndex).toBe(wal.lastIndex)
    await rebooted.close()
  },
)
