import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { health, openWal } from '../../src/index.js'
import { deferred } from '../../src/util/waiters.js'

it('reports the failure of a run while another call hangs', async () => {
  const wal = await openWal('/log', { fileSystem: new SimulatedFileSystem() })
  for (const key of ['hangs', 'fails']) await wal.append('x', { key })
  const hanging = deferred<void>()
  const error = new Error('Refused')
  const running = wal
    .consumer('c')
    .run(([entry]) => (entry!.key === 'hangs' ? hanging.promise : Promise.reject(error)), {
      concurrency: 2,
      onError: 'stop',
    })

  await expect(wal.waitForProcessed('c', 2)).rejects.toBe(error)
  expect(wal.consumers()).toMatchObject([{ state: 'stopped', active: true, failedIndex: 2, error }])
  expect(health(wal).ok).toBe(false)

  hanging.resolve()
  await expect(running).rejects.toBe(error)
  expect(wal.consumers()).toMatchObject([{ state: 'stopped', active: false, checkpointIndex: 1 }])
  await wal.close()
})
