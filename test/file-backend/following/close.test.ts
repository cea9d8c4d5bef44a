import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, openWal } from '../../../src/index.js'
import { turns } from '../../helpers/waiting.js'

it('fails a key tail that is behind when its follower closes', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem })
  await wal.appendBatch(Array(200).fill('x'), { key: 'k' })
  const follower = await followWal('/log', { fileSystem })
  const tail = follower.tail({ key: 'k' })
  await tail.next()

  // close() waits for this poll, so the follower stays 'closing' beyond the current microtasks.
  fileSystem.slow = () => turns(2)
  follower.catchUp().catch(() => undefined)
  const closing = follower.close()
  await expect(tail.toArray()).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  await Promise.all([closing, wal.close()])
})

it('fails a key tail that is behind when its follower closes while the key feed has a read in flight', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem })
  await wal.appendBatch(Array(60).fill('x'), { key: 'k' })
  const follower = await followWal('/log', { fileSystem })
  await follower.waitForCommit(60)
  const tail = follower.tail({ key: 'k' })
  await tail.next()

  fileSystem.slow = ({ kind, path }) => (kind === 'read' && path.endsWith('.wal') ? turns(50) : undefined)
  await follower.waitForCommit(await wal.append('y'))
  await turns(2)
  await follower.close()
  await expect(tail.toArray()).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  await wal.close()
})
