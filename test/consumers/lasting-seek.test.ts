import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import type { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import type { Entry } from '../../src/index.js'
import { deferred } from '../../src/util/waiters.js'
import { fill, open, range, runUntil } from '../helpers/consumers/logs.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { walError } from '../helpers/waiting.js'

const PATH = '/log/consumers/view'
const SLOT_BYTES = 4096

/** The consumer has processed 6 of 9 entries, and its older slot has 5. */
async function setup() {
  const { wal, fs } = await open({}, { clock: new ManualClock() })
  await fill(wal, 9)
  const consumer = wal.consumer('view')
  for (const index of [4, 5, 6]) await consumer.checkpoint(index)
  return { wal, fs, consumer }
}

/** The entry that the consumer receives first after a power loss, once for damage to each slot. */
function nextAfterDamage(fs: SimulatedFileSystem): Promise<(number | undefined)[]> {
  return Promise.all(
    [0, 1].map(async slot => {
      const image = fs.crashImage({ seed: 0 })
      image.place(PATH, image.contents(PATH).fill(0xff, slot * SLOT_BYTES, (slot + 1) * SLOT_BYTES))
      await using wal = (await open({}, { fs: image })).wal
      return (await wal.consumer('view').chunks().next()).value?.firstIndex
    }),
  )
}

describe('a damaged slot', () => {
  it.each([2, 7, 9])('does not undo a seek to %i', async index => {
    const { fs, consumer } = await setup()
    await consumer.seek(index)
    expect(await nextAfterDamage(fs)).toEqual([index, index])
  })

  it.each([2, 9])('does not undo a seek to %i that is the first write after a restart', async index => {
    const { wal, fs } = await setup()
    await wal.close()
    await using reopened = (await open({}, { fs })).wal
    await reopened.consumer('view').seek(index)
    expect(await nextAfterDamage(fs)).toEqual([index, index])
  })

  it('does not undo a seek that changes only the epoch', async () => {
    const { wal, fs, consumer } = await setup()
    await wal.truncateAfter(3)
    await fill(wal, 6)
    await consumer.seek({ position: await wal.entryId(6) })
    expect(await nextAfterDamage(fs)).toEqual([7, 7])
  })

  it('does not undo a seek that is repeated after a crash between the slots', async () => {
    const { fs, consumer } = await setup()
    const images: SimulatedFileSystem[] = []
    fs.slow = ({ path }) => void (path === PATH && images.push(fs.crashImage({ seed: 0 })))
    await consumer.seek(2)

    const found = new Set<number>()
    for (const image of images) {
      await using wal = (await open({}, { fs: image })).wal
      found.add(wal.consumer('view').checkpointIndex)
      await wal.consumer('view').seek(2)
      expect(await nextAfterDamage(image)).toEqual([2, 2])
    }
    expect([...found]).toEqual([6, 1])
  })

  it.each([1, 2])('does not undo a seek that is stored after its fsync %i has failed', async nth => {
    const { fs, consumer } = await setup()
    fs.failNth(nth, { filter: ({ kind, path }) => kind === 'sync' && path === PATH })
    await walError(consumer.seek(2), 'WAL_IO')
    await consumer.checkpoint()
    expect(await nextAfterDamage(fs)).toEqual([2, 2])
  })

  it('repeats the progress after a seek, which is written to one slot only', async () => {
    const { fs, consumer } = await setup()
    await consumer.seek(2)
    await consumer.checkpoint(4)
    expect((await nextAfterDamage(fs)).sort()).toEqual([2, 5])
  })
})

describe('seek() on a writer that has been replaced', () => {
  it('rejects although no append has noticed that, and moves nothing afterward', async () => {
    const { wal, fs, consumer } = await setup()
    fs.remove('/log/lock')
    await using successor = (await open({}, { fs })).wal
    await walError(consumer.seek(2), 'WAL_FAILED')

    await successor.consumer('view').checkpoint(8)
    await walError(consumer.seek(3), 'WAL_FAILED')
    expect(consumer.checkpointIndex).toBe(1)
    await wal.close().catch(() => undefined)
  })
})

describe('the write in flight of a stopped pipeline', () => {
  it('cannot undo a seek once its handle is closed', async () => {
    await using wal = (await open()).wal
    await fill(wal, 9)
    const consumer = wal.consumer('view')
    const [sending, answered] = [deferred<void>(), deferred<void>()]
    let writing = Promise.resolve()
    async function send({ index }: Entry<string>) {
      if (index === 6) sending.resolve()
      if (index === 6) await answered.promise
      await consumer.checkpoint(index)
    }
    const sink = new Writable({
      objectMode: true,
      write: (entry, _, done) => (writing = send(entry)).then(() => done(), done),
    })
    const stop = new AbortController()
    const piping = pipeline(Readable.from(consumer), sink, { signal: stop.signal })
    await sending.promise
    stop.abort()
    await expect(piping).rejects.toMatchObject({ name: 'AbortError' })

    await consumer.close()
    const reopened = wal.consumer('view')
    await reopened.seek(2)
    answered.resolve()
    await walError(writing, 'WAL_CLOSED')
    expect(await runUntil(reopened, 9)).toEqual(range(2, 9))
  })
})
