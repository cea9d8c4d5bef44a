// What happens to the log or the consumer while a run extends a chunk of its backlog.
import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import type { RunOptions, Wal, WalConsumer } from '../../src/index.js'
import { SteadySource } from '../helpers/consumers/steady-source.js'
import { openLog } from '../helpers/open-log.js'

interface Scene {
  wal: Wal<string>
  consumer: WalConsumer<string>
  /** The last index that the run has read, but not delivered. */
  readIndex: number
}

const END = 600
const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, i) => first + i)

/** Runs `act` before the first read that extends a chunk. Returns the delivered indexes, and how the run has ended. */
async function disturb(act: (scene: Scene) => Promise<unknown>, options: RunOptions<string>) {
  const source = new SteadySource()
  await using wal = await openLog(undefined, { segmentMaxBytes: 64 << 10 })
  await source.append(wal, END)
  const consumer = wal.consumer('sink')

  let readIndex = 0
  let deliveredIndex = 0
  const indexes: number[] = []
  const { log } = internalsOf(wal)!
  const open = log.cursor.bind(log)
  log.cursor = cursorOptions => {
    const cursor = open(cursorOptions)
    const next = cursor.next.bind(cursor)
    cursor.next = async room => {
      if (room !== undefined && readIndex === 0) {
        readIndex = cursor.nextIndex - 1
        deliveredIndex = indexes.length
        await act({ wal, consumer, readIndex })
      }
      return next(room)
    }
    return cursor
  }

  async function handle(entries: readonly { index: number }[]): Promise<void> {
    for (const { index } of entries) indexes.push(index)
    if (readIndex === 0) await source.append(wal, 50)
    else if (indexes.at(-1) === wal.lastIndex) void consumer.stop()
  }
  const error = await consumer.run(handle, options).catch(reason => reason)
  expect(readIndex).toBeGreaterThan(deliveredIndex)
  return { indexes, error, readIndex, deliveredIndex, lastIndex: wal.lastIndex }
}

describe.each([{}, { wholeBatches: true }])('while a chunk is extended, with %j', options => {
  it.each([0, 3])('a truncation %i entries after the read ones loses nothing', async distance => {
    const { indexes, error, lastIndex } = await disturb(async ({ wal, readIndex }) => {
      await wal.truncateAfter(readIndex + distance)
      await wal.appendBatch(['a', 'b', 'c', 'd', 'e'])
    }, options)
    expect({ indexes, error }).toEqual({ indexes: range(1, lastIndex), error: undefined })
  })

  it('a truncation of read entries stops the run without delivering them', async () => {
    const { indexes, error, deliveredIndex } = await disturb(async ({ wal, readIndex }) => {
      await wal.truncateAfter(readIndex - 3)
      await wal.appendBatch(['a', 'b', 'c', 'd', 'e'])
    }, options)
    expect(indexes).toEqual(range(1, deliveredIndex))
    expect(error).toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it('a seek discards the read entries', async () => {
    const { indexes, deliveredIndex, lastIndex } = await disturb(({ consumer }) => consumer.seek(5), options)
    expect(indexes).toEqual([...range(1, deliveredIndex), ...range(5, lastIndex)])
  })

  it('a deletion of the read entries is reported', async () => {
    const { indexes, error, deliveredIndex } = await disturb(
      ({ wal, readIndex }) => wal.truncateBefore(readIndex + 100, { keepHeld: false }),
      options,
    )
    expect(indexes).toEqual(range(1, deliveredIndex))
    expect(error).toMatchObject({ code: 'WAL_TRUNCATED', index: deliveredIndex + 1 })
  })

  it.each<[string, (scene: Scene) => unknown]>([
    ['stop()', ({ consumer }) => consumer.stop()],
    ['close() of the log', ({ wal }) => wal.close()],
  ])('%s ends the run without a gap', async (_, end) => {
    const { indexes, error } = await disturb(async scene => void end(scene), options)
    expect({ indexes, error }).toEqual({ indexes: range(1, indexes.length), error: undefined })
  })
})
