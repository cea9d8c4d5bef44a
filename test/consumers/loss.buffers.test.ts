import { describe, expect, it } from 'vitest'
import { finishBlock } from '../../src/codec/metadata/block.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { fill, indexes, open, range, readUntil, runUntil } from '../helpers/consumers/logs.js'
import { filled, start } from '../helpers/consumers/runs.js'
import { turns, walError } from '../helpers/waiting.js'

describe('a consumer whose entries were removed', () => {
  it('fails after truncateAfter() until seek() is called', async () => {
    const { wal } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    await runUntil(consumer, 8)
    await consumer.checkpoint(10)
    await wal.truncateAfter(5)
    await fill(wal, 10)
    for (const read of [() => consumer.chunks().next(), () => consumer.run(() => {})]) {
      const error = await walError(read(), 'WAL_TRUNCATED')
      expect(error).toMatchObject({ lost: 'after', firstIndex: 6, lastIndex: 10 })
    }
    await walError(consumer.waitForProcessed(3), 'WAL_TRUNCATED')
    await consumer.seek(6)
    expect(await runUntil(consumer, 15)).toEqual(range(6, 15))
    await wal.close()
  })

  it('fails its active run, and fails again after a restart', async () => {
    const { wal, fs } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    const running = consumer.run(() => {})
    await consumer.waitForProcessed(10)
    const failing = walError(running, 'WAL_TRUNCATED')
    await wal.truncateAfter(5)
    expect((await failing).lost).toBe('after')
    await fill(wal, 10)
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    expect((await walError(reopened.consumer('view').chunks().next(), 'WAL_TRUNCATED')).lost).toBe('after')
    await reopened.close()
  })

  it('fails if it checkpoints a chunk that was truncated after delivery', async () => {
    const { wal, fs } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    const chunks = consumer.chunks()
    await chunks.next()
    await wal.truncateAfter(5)
    await fill(wal, 10)
    await consumer.checkpoint(10)
    await walError(chunks.next(), 'WAL_TRUNCATED')
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    expect((await walError(reopened.consumer('view').chunks().next(), 'WAL_TRUNCATED')).lost).toBe('after')
    await reopened.close()
  })

  it('fails if it checkpoints part of a chunk that was truncated after delivery', async () => {
    const { wal } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    const chunks = consumer.chunks()
    await chunks.next()
    await wal.truncateAfter(5)
    await fill(wal, 10)
    await consumer.checkpoint(8)
    expect(await walError(consumer.chunks().next(), 'WAL_CONSUMER_ACTIVE').then(() => chunks.return?.())).toBeDefined()
    expect((await walError(consumer.chunks().next(), 'WAL_TRUNCATED')).lastIndex).toBe(8)
    await wal.close()
  })

  it('tolerates a truncation and an append during a checkpoint write', async () => {
    // Try the truncation at each microtask between the durability check and the write.
    for (let microtasks = 0; microtasks < 20; microtasks++) {
      const { wal } = await open()
      await fill(wal, 3)
      const consumer = wal.consumer('view')
      const stored = Promise.all([consumer.checkpoint(3), consumer.close()])
      for (let i = 0; i < microtasks; i++) await undefined
      await Promise.all([wal.truncateAfter(2).then(() => wal.append('another')), stored])
      await wal.close()
    }
  })

  it('is unaffected by a truncation after its checkpoint', async () => {
    const { wal } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(5)
    await wal.truncateAfter(5)
    await fill(wal, 2)
    await wal.truncateAfter(6)
    await fill(wal, 1)
    expect(await runUntil(consumer, 7)).toEqual([6, 7])
    await wal.close()
  })

  it('fails after seek() to a truncated position', async () => {
    const { wal } = await open()
    await fill(wal, 4)
    const consumer = wal.consumer('view')
    await consumer.chunks().next()
    const position = consumer.position!
    await consumer.close()
    await wal.truncateAfter(2)
    await fill(wal, 4)
    const other = wal.consumer('other')
    expect(await walError(other.seek({ position }), 'WAL_TRUNCATED')).toMatchObject({
      lost: 'after',
      firstIndex: 3,
      lastIndex: 4,
    })
    await other.seek(3)
    expect(await runUntil(other, 6)).toEqual([3, 4, 5, 6])
    await wal.close()
  })

  it('fails after power loss removed unsynced entries that it had read', async () => {
    const { wal, fs } = await open({ sync: 'never' })
    await fill(wal, 4)
    await wal.sync()
    await fill(wal, 4)
    const consumer = wal.consumer('view')
    await consumer.chunks().next()
    const position = consumer.position!
    const { wal: reopened } = await open({ sync: 'never' }, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.lastIndex).toBe(4)
    await fill(reopened, 10)
    const resumed = reopened.consumer('view', { from: { position } })
    expect(await walError(resumed.chunks().next(), 'WAL_TRUNCATED')).toMatchObject({
      lost: 'after',
      firstIndex: 5,
      lastIndex: 8,
    })
    await reopened.close()
  })

  it('fails after the log is restored from an older copy', async () => {
    const { wal, fs } = await open()
    await fill(wal, 4)
    const copy = fs.crashImage({ seed: 1 })
    await fill(wal, 4)
    await wal.consumer('view').checkpoint(8)
    await wal.close()
    await copy.createDirectory('/checkpoints')
    copy.place('/checkpoints/view', fs.contents('/log/consumers/view'))
    const { wal: restored } = await open({}, { fs: copy })
    const consumer = restored.consumer('view', { directory: '/checkpoints' })
    expect(consumer.checkpointIndex).toBe(8)
    expect(await walError(consumer.chunks().next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after', lastIndex: 8 })
    await fill(restored, 8)
    expect(await walError(consumer.chunks().next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after', lastIndex: 8 })
    await restored.close()
  })

  it('reports the range that truncateBefore() removed', async () => {
    const { wal } = await open({ segmentMaxBytes: 1 })
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(3)
    await wal.truncateBefore(8, { keepHeld: false })
    expect(await walError(consumer.chunks().next(), 'WAL_TRUNCATED')).toMatchObject({
      lost: 'before',
      firstIndex: 4,
      lastIndex: 7,
    })
    await consumer.seek('start')
    expect(await runUntil(consumer, 10)).toEqual([8, 9, 10])
    await wal.close()
  })

  it('follows firstIndex until its first read', async () => {
    const { wal } = await open({ segmentMaxBytes: 1 })
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    await wal.truncateBefore(8, { keepHeld: false })
    const chunks = consumer.chunks({ chunkMaxEntries: 1 })
    expect(indexes((await chunks.next()).value!)).toEqual([8])
    await chunks.return?.()
    await turns(10)
    await wal.truncateBefore(10, { keepHeld: false })
    expect((await walError(consumer.chunks().next(), 'WAL_TRUNCATED')).lost).toBe('before')
    await wal.close()
  })

  it.each([
    [20, 'after'],
    [25, 'after'],
    [18, 'before'],
    [19, undefined],
  ] as const)('with a checkpoint at %i reports lost: %s after reset(20)', async (index, lost) => {
    const { wal } = await open()
    await fill(wal, 30)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(index)
    await wal.reset(20)
    await fill(wal, 3)
    if (lost === undefined) expect(await readUntil(consumer, 22)).toEqual([20, 21, 22])
    else expect((await walError(consumer.chunks().next(), 'WAL_TRUNCATED')).lost).toBe(lost)
    await wal.close()
  })
})

describe('a checkpoint file', () => {
  it('fails reads instead of resetting if both slots are corrupt', async () => {
    const fs = new SimulatedFileSystem()
    const { wal } = await open({}, { fs })
    await fill(wal, 3)
    await wal.consumer('view').checkpoint(2)
    await wal.close()
    const bytes = fs.contents('/log/consumers/view')
    fs.place(
      '/log/consumers/view',
      bytes.map(byte => byte ^ 1),
    )
    const { wal: reopened } = await open({}, { fs })
    const consumer = reopened.consumer('view')
    expect((await walError(consumer.chunks().next(), 'WAL_CORRUPT')).message).toContain('/log/consumers/view')
    expect(reopened.consumers()).toMatchObject([{ name: 'view', checkpointIndex: 0 }])
    await consumer.seek(3)
    expect(await runUntil(consumer, 3)).toEqual([3])
    await reopened.close()
    const { wal: third } = await open({}, { fs })
    expect(third.consumer('view').checkpointIndex).toBe(3)
    await third.close()
  })

  it('loses at most one update if one slot is corrupt', async () => {
    const { wal, fs } = await open()
    await fill(wal, 3)
    const consumer = wal.consumer('view', { checkpointIntervalMs: 1 })
    for (const index of [1, 2, 3]) await consumer.checkpoint(index)
    await wal.close()
    const bytes = fs.contents('/log/consumers/view')
    for (const slot of [0, 4096]) {
      const corrupted = Buffer.from(bytes)
      corrupted[slot + 60]! ^= 1
      fs.place('/log/consumers/view', corrupted)
      const { wal: reopened } = await open({}, { fs })
      expect(reopened.consumer('view').checkpointIndex).toBeGreaterThanOrEqual(2)
      await reopened.close()
    }
  })

  it('is rejected if it belongs to another log', async () => {
    const fs = new SimulatedFileSystem()
    const { wal } = await open({}, { fs })
    await fill(wal, 3)
    await wal.consumer('view', { directory: '/shared' }).checkpoint(2)
    await wal.close()
    const other = new SimulatedFileSystem()
    await other.createDirectory('/shared')
    other.place('/shared/view', fs.contents('/shared/view'))
    const { wal: otherLog } = await open({}, { fs: other })
    await fill(otherLog, 3)
    await walError(otherLog.consumer('view', { directory: '/shared' }).chunks().next(), 'WAL_MISMATCH')
    await otherLog.close()
  })

  it('is neither used nor overwritten if it has a newer version', async () => {
    const { wal, fs } = await open()
    await fill(wal, 3)
    await wal.consumer('view').checkpoint(2)
    await wal.close()
    const bytes = forgeVersion(fs.contents('/log/consumers/view'))
    fs.place('/log/consumers/view', bytes)
    const { wal: reopened } = await open({}, { fs })
    const consumer = reopened.consumer('view')
    await walError(consumer.chunks().next(), 'WAL_UNSUPPORTED_VERSION')
    await walError(consumer.seek('start'), 'WAL_UNSUPPORTED_VERSION')
    await walError(consumer.checkpoint(3), 'WAL_UNSUPPORTED_VERSION')
    await reopened.close()
    expect(fs.contents('/log/consumers/view')).toEqual(bytes)
  })
})

function forgeVersion(file: Buffer): Buffer {
  const bytes = Buffer.from(file)
  for (const slot of [0, 4096]) finishBlock(bytes.subarray(slot, slot + 4096), 'WALRUSCP', { version: 2 })
  return bytes
}

it.each(range(0, 6))('obeys a seek() that comes %i microtasks after onLost has returned', async microtasks => {
  const wal = await filled(9)
  await wal.consumer('view').seek(1)
  await wal.truncateBefore(4, { keepHeld: false })
  const seekSoon = async () => {
    for (let i = 0; i < microtasks; i++) await null
    await consumer.seek(8)
  }
  const { calls, consumer, caughtUp } = start(wal, { onLost: () => void seekSoon() })
  await caughtUp()
  expect(calls.flat()).toEqual([8, 9])
})
