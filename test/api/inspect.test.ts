import { inspect } from 'node:util'
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, openWal } from '../../src/index.js'

it('shows the directory, status and indexes in console.log()', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem })
  await wal.appendBatch(['a', 'b'])
  await wal.close()
  const follower = await followWal('/log', { fileSystem })
  const indexes = 'firstIndex: 1, lastIndex: 2, committedIndex: 2, durableIndex: 2'
  const options = { breakLength: Infinity }
  expect(inspect(wal, options)).toBe(`Wal { directory: '/log', status: 'closed', ${indexes} }`)
  expect(inspect(follower, options)).toBe(`WalFollower { directory: '/log', status: 'open', ${indexes} }`)
  await follower.close()
})
