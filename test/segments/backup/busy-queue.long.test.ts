import { expect, it } from 'vitest'
import { backupWal } from '../../../src/extensions/admin/backup.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openWal, text } from '../../../src/index.js'

it('keeps the checkpoint inside the copy, whichever operation is slow', async () => {
  const fileSystem = new SimulatedFileSystem()
  const options = { encoding: text(), fileSystem }
  await using wal = await openWal('/queue', options)
  const sender = wal.consumer('sender')
  async function consumeAndDelete(): Promise<void> {
    await wal.append('delivered')
    await wal.rotate()
    const next = await wal.append('waiting')
    await sender.seek(next)
    await sender.checkpoint()
    await wal.truncateBefore(next, { keepHeld: false })
  }
  await consumeAndDelete()

  for (let slowAt = 1, count = 1; slowAt <= count; slowAt++) {
    count = 0
    fileSystem.slow = () => (++count === slowAt ? consumeAndDelete() : undefined)
    await backupWal('/queue', `/backup-${slowAt}`, { fileSystem })
    fileSystem.slow = undefined

    await using copy = await openWal(`/backup-${slowAt}`, options)
    const { checkpointIndex } = copy.consumer('sender')
    expect(checkpointIndex).toBeGreaterThanOrEqual(copy.firstIndex - 1)
    expect(checkpointIndex).toBeLessThanOrEqual(copy.lastIndex)
  }
})

it('reads the checkpoints again if truncateBefore() overtakes wal.backup()', async () => {
  const fileSystem = new SimulatedFileSystem()
  const options = { encoding: text(), fileSystem }
  await using wal = await openWal('/queue', options)
  await wal.appendBatch(['a', 'b', 'c'])
  async function consumeBefore(next: number): Promise<void> {
    for (const consumer of [wal.consumer('one'), wal.consumer('two')]) {
      await consumer.seek(next)
      await consumer.checkpoint()
    }
    await wal.truncateBefore(next, { keepHeld: false })
  }
  await consumeBefore(2)

  let opened = 0
  fileSystem.slow = ({ kind, path }) =>
    kind === 'open' && path.startsWith('/queue/consumers/') && ++opened === 2 ? consumeBefore(3) : undefined
  expect(await wal.backup('/backup')).toMatchObject({ firstIndex: 3 })

  await using copy = await openWal('/backup', options)
  expect(['one', 'two'].map(name => copy.consumer(name).checkpointIndex)).toEqual([2, 2])
})
