import { once } from 'node:events'
import { afterEach, describe, expect, it } from 'vitest'
import type { Entry } from '../../src/core/types.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'
import { turns, walError } from '../helpers/waiting.js'

let wal: BytesWal
afterEach(() => wal.close())

async function openFilled(count: number) {
  wal = await openBytes(new SimulatedFileSystem())
  await wal.appendBatch(Array.from({ length: count }, (_, i) => `old ${i + 1}`))
  return wal
}

async function readUpTo(reader: AsyncIterator<Entry<Buffer>>, last: number): Promise<void> {
  for (let i = 1; i <= last; i++) expect((await reader.next()).value?.index).toBe(i)
}

describe('a readable that is read slowly', () => {
  it.each([0, 1, 5, 99])(
    'goes on behind the %i entries it has handed out, with what stands there after truncateAfter',
    async n => {
      await openFilled(200)
      const reader = wal.readable()[Symbol.asyncIterator]()
      await readUpTo(reader, n)
      await new Promise(setImmediate)
      const cut = wal.truncateAfter(n)
      const appended = wal.append('new')
      expect((await reader.next()).value).toMatchObject({ index: n + 1, data: Buffer.from('new') })
      await Promise.all([cut, appended])
    },
  )

  it('takes out of its buffer what nobody has read', async () => {
    await openFilled(200)
    const stream = wal.readable({ highWaterMark: 16 })
    await once(stream, 'readable')
    expect([stream.read()?.index, stream.readableLength > 1]).toEqual([1, true])
    const cut = wal.truncateAfter(1)
    const appended = wal.append('new')
    const reader = stream[Symbol.asyncIterator]()
    expect((await reader.next()).value).toMatchObject({ index: 2, data: Buffer.from('new') })
    await Promise.all([cut, appended])
  })

  it('fails at once where it has handed out what is removed, read or not', async () => {
    await openFilled(200)
    const stream = wal.readable()
    const reader = stream[Symbol.asyncIterator]()
    await readUpTo(reader, 100)
    const failed = once(stream, 'error')
    const cut = wal.truncateAfter(99)
    expect(stream.destroyed).toBe(true)
    expect((await failed)[0]).toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex: 100, lastIndex: 100 })
    await walError(reader.next(), 'WAL_TRUNCATED')
    await cut
  })
})

describe('after reset(n) no reader hands out what was there before', () => {
  const readers = {
    tail: () => wal.tail({ chunkMaxBytes: 60 })[Symbol.asyncIterator](),
    replay: () => wal.replay({ chunkMaxBytes: 60 })[Symbol.asyncIterator](),
    readable: () => wal.readable({ chunkMaxBytes: 60 })[Symbol.asyncIterator](),
  }

  it.each(Object.entries(readers))('%s', async (name, open) => {
    for (const n of [2, 4, 5, 6, 11, 30]) {
      await openFilled(10)
      const reader = open() as AsyncIterator<Entry<Buffer>>
      await readUpTo(reader, 4)
      const done = wal.reset(n)
      const appended = wal.append('new')
      if (n < 5) expect(await walError(reader.next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
      else if (n > 5) expect(await walError(reader.next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
      else if (name !== 'replay')
        expect((await reader.next()).value).toMatchObject({ index: 5, data: Buffer.from('new') })
      else expect((await reader.next()).done).toBe(true)
      await Promise.all([done, appended])
      await wal.close()
    }
  })
})

describe.each(['tail', 'readable'] as const)('a %s beside two cuts in a row', how => {
  it('is handed nothing that they have removed, in whatever moment they come', async () => {
    for (let moment = 0; moment < 12; moment++) {
      wal = await openBytes(new SimulatedFileSystem())
      const seen: number[] = []
      const follow = async () => {
        for await (const { index } of wal[how]()) seen.push(index)
      }
      const following = follow().catch(error => expect(error).toMatchObject({ code: 'WAL_TRUNCATED' }))
      await wal.append('old')
      for (let i = 0; i < moment; i++) await undefined
      const cuts = [wal.truncateAfter(0), walError(wal.append('between'), 'WAL_TRUNCATED'), wal.truncateAfter(0)]
      await Promise.all([...cuts, wal.append('new')])
      await turns()
      expect(seen, `moment ${moment}`).toEqual([1])
      await wal.close()
      await following
    }
  })
})
