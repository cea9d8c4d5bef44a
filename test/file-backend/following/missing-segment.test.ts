import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, openWal } from '../../../src/index.js'

it.each([{ reverse: true }, { from: { timestamp: 0 } }])('fails a replay of a missing file: %o', async options => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem })
  await wal.append('a')
  const sealed = await wal.rotate()
  await wal.close()
  const follower = await followWal('/log', { fileSystem })
  await follower.catchUp()

  await fileSystem.unlink(sealed!.path)
  await expect(follower.replay(options).toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  await follower.close()
})
