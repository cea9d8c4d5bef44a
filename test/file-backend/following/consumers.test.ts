import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type ConsumerOptions, followWal, health, text, type WalFollower } from '../../../src/index.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

it("a follower reports the writer's consumers as they stop, resume and are deleted", async () => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs)
  await wal.appendBatch(['valid', 'invalid'])
  await using follower = await followWal(directory, { fileSystem: fs, encoding: text() })
  expect(follower.consumers()).toEqual([])

  const consumer = wal.consumer('orders')
  const run = consumer.run(
    ([entry]) => {
      if (entry!.data === 'invalid') throw new Error('invalid order')
    },
    { chunkMaxEntries: 1 },
  )
  await expect(run).rejects.toThrow('invalid order')
  const stopped = [{ name: 'orders', state: 'stopped', checkpointIndex: 1, lagEntries: 1, failedIndex: 2 }]
  expect(follower.consumers()).toMatchObject(stopped)
  expect(health(follower)).toEqual(health(wal))

  // A consumer of the follower with the same name must not hide it.
  const own = follower.consumer('orders', { directory: '/own' })
  expect(follower.consumers()).toMatchObject(stopped)
  await own.close()
  await follower.deleteConsumer('orders')

  for await (const _ of consumer) break
  await consumer.checkpoint(2)
  expect(follower.consumers()).toMatchObject([{ name: 'orders', state: 'idle', checkpointIndex: 2 }])
  expect(health(follower).ok).toBe(true)
  await wal.deleteConsumer('orders')
  expect(follower.consumers()).toEqual([])
})

describe('a checkpoint that two processes use in turn', () => {
  const track = closeAfterEach(error => expect(error).toMatchObject({ code: 'WAL_IO' }))
  const open = (follower: WalFollower<string>, options?: ConsumerOptions<string>) =>
    follower.consumer('search', { directory: '/own', ...options })

  async function twoFollowers() {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await wal.appendBatch(Array(10).fill('x'))
    const start = async () => track(await followWal(directory, { fileSystem: fs, encoding: text() }))
    return { fs, wal, first: await start(), second: await start() }
  }

  async function seek(follower: WalFollower<string>, index: number): Promise<void> {
    await using consumer = open(follower)
    await consumer.seek(index)
  }

  async function nextIndex(follower: WalFollower<string>): Promise<number | undefined> {
    await using consumer = open(follower)
    for await (const { index } of consumer) return index
    return undefined
  }

  it.each([3, 8])('resumes at %i if the other process has moved it there', async index => {
    const { first, second } = await twoFollowers()
    await seek(first, 5)
    await seek(second, index)
    expect(await nextIndex(first)).toBe(index)
  })

  it('starts over if the other process has deleted it', async () => {
    const { fs, first } = await twoFollowers()
    await seek(first, 5)
    fs.remove('/own/search')
    expect(await nextIndex(first)).toBe(1)
  })

  it("ignores from: 'end' if the other process has created it", async () => {
    const { first, second } = await twoFollowers()
    await open(first).close()
    await seek(second, 3)
    await using consumer = open(first, { from: 'end' })
    expect(consumer.checkpointIndex).toBe(2)
  })

  it('does not fall back on its old position if a read fails', async () => {
    const { fs, first, second } = await twoFollowers()
    await seek(first, 5)
    await seek(second, 3)
    fs.failNth(1, { error: 'EMFILE', filter: ({ path }) => path === '/own/search' })
    expect(await nextIndex(first)).toBe(3)
  })

  it("shows the other process's failure", async () => {
    const { first, second } = await twoFollowers()
    await seek(first, 5)
    const failing = open(second)
    await expect(failing.run(() => Promise.reject(new Error('down')))).rejects.toThrow('down')
    await failing.close()

    await using _ = open(first)
    expect(first.consumers()).toMatchObject([{ state: 'stopped', checkpointIndex: 4 }])
  })

  it("keeps the other process's seek when it stores an earlier failure", async () => {
    const { fs, first, second } = await twoFollowers()
    const failing = open(first)
    await failing.seek(5)
    fs.failNth(1, { sticky: true, filter: ({ path }) => path.startsWith('/own/') })
    await expect(failing.run(() => Promise.reject(new Error('down')))).rejects.toThrow('down')
    await expect(failing.close()).rejects.toThrow()
    fs.clearFaults()

    await seek(second, 2)
    await open(first).close()
    await failing.stop()
    expect(await nextIndex(second)).toBe(2)
  })

  it("lets 'start' follow deletions if nobody has moved it", async () => {
    const { wal, first } = await twoFollowers()
    const consumer = open(first)
    await consumer.seek('start')
    await consumer.close()
    await wal.truncateBefore(9)
    await first.catchUp()
    expect(await nextIndex(first)).toBe(9)
  })

  it('does not bring back a failure that this process has cleared', async () => {
    const { fs, first } = await twoFollowers()
    const consumer = open(first)
    await expect(consumer.run(() => Promise.reject(new Error('down')))).rejects.toThrow('down')
    fs.failNth(1, { sticky: true, filter: ({ path }) => path.startsWith('/own/') })
    await consumer.chunks().next()
    await expect(consumer.close()).rejects.toThrow()
    fs.clearFaults()

    await using _ = open(first)
    expect(first.consumers()).toMatchObject([{ state: 'idle' }])
  })

  describe('after close() of the consumer has failed', () => {
    /** The file has index 4. The first follower could not store 8. */
    async function failedClose() {
      const followers = await twoFollowers()
      const consumer = open(followers.first)
      await consumer.seek(5)
      followers.fs.failNth(1, {
        sticky: true,
        filter: ({ kind, path }) => kind === 'write' && path.startsWith('/own/'),
      })
      await walError(consumer.checkpoint(8), 'WAL_IO')
      await walError(consumer.close(), 'WAL_IO')
      followers.fs.clearFaults()
      return { ...followers, consumer }
    }

    it.each([2, 7])("keeps the other process's seek to %i, and rejects stop() and close()", async sought => {
      const { first, second, consumer } = await failedClose()
      await seek(second, sought)
      await walError(consumer.stop(), 'WAL_IO')
      await walError(first.close(), 'WAL_IO')
      expect(await nextIndex(second)).toBe(sought)
    })

    it("is stored by the follower's close() if nobody has moved it", async () => {
      const { first, second } = await failedClose()
      await first.close()
      expect(await nextIndex(second)).toBe(9)
    })

    it('is stored once the consumer has been opened and closed again', async () => {
      const { first, second } = await failedClose()
      await open(first).close()
      await first.close()
      expect(await nextIndex(second)).toBe(9)
    })
  })

  it('keeps a position that this process has not stored yet', async () => {
    const { fs, first } = await twoFollowers()
    await seek(first, 5)
    fs.failNth(1, { sticky: true, filter: ({ kind, path }) => kind === 'write' && path.startsWith('/own/') })
    await expect(seek(first, 3)).rejects.toThrow()
    fs.clearFaults()
    expect(await nextIndex(first)).toBe(3)
  })
})
