import { beforeEach, describe, expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Encoding, FollowOptions, Wal, WalFollower, WalOptions } from '../../../src/index.js'
import { bytes, followWal, json, structured, text } from '../../../src/index.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const track = closeAfterEach()

type Writer = Wal<string, string>

let format: WalOptions['format'] = 'binary'

const write = async (fs: SimulatedFileSystem, options: WalOptions = {}): Promise<Writer> =>
  track(await openLog(fs, { format, ...options }))

async function follow(fs: SimulatedFileSystem, options: FollowOptions = {}): Promise<WalFollower<string>> {
  const wal = await followWal('/log', { encoding: text(), fileSystem: fs, pollIntervalMs: 5, ...options })
  track(wal)
  return wal
}

async function fill(wal: Writer, count: number, rotateEvery = 3): Promise<void> {
  for (let i = 0; i < count; i++) {
    const index = await wal.append(`entry ${wal.lastIndex + 1}`)
    if (index % rotateEvery === 0) await wal.rotate()
  }
}

const expected = (from: number, to: number) => Array.from({ length: to - from + 1 }, (_, i) => `entry ${from + i}`)
const replayAll = async (wal: WalFollower<string>) => {
  const data: string[] = []
  for await (const entry of wal.replay()) data.push(entry.data)
  return data
}

/** Collects the entries of a tail in the background. */
function collect(wal: WalFollower<string>, options: Parameters<WalFollower<string>['tail']>[0] = {}) {
  const seen: string[] = []
  const indexes: number[] = []
  const cursor = wal.tail(options as object)
  const ended = (async () => {
    for await (const { index, data } of cursor) {
      seen.push(data)
      indexes.push(index)
    }
  })()
  ended.catch(() => undefined)
  return { seen, indexes, ended, cursor }
}

describe.each(['ndjson', 'binary'] as const)('a follower of a log in %s', testedFormat => {
  beforeEach(() => {
    format = testedFormat
  })

  it("counts each byte once in its 'commit' events, across a rotation", async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await wal.append('x'.repeat(10_000))
    const follower = await follow(fs, { pollIntervalMs: 60_000 })
    const sizes: number[] = []
    follower.on('commit', ({ bytes }) => sizes.push(bytes))

    await wal.rotate()
    await wal.append('small')
    await follower.catchUp()
    await until(() => sizes.length > 0)
    expect(sizes[0]).toBeGreaterThan(0)
    expect(sizes[0]).toBeLessThan(1000)
  })

  it('reads existing and new durable entries', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 7)
    const follower = await follow(fs)
    await follower.waitForCommit(7)
    expect(follower).toMatchObject({ firstIndex: 1, lastIndex: 7, committedIndex: 7, durableIndex: 7, status: 'open' })
    expect(await replayAll(follower)).toEqual(expected(1, 7))
    const tail = collect(follower)
    await fill(wal, 20)
    await until(() => tail.seen.length === 27)
    expect(tail.seen).toEqual(expected(1, 27))
    expect((await follower.get(26)).data).toBe('entry 26')
    expect((await follower.get(27)).data).toBe('entry 27')
    expect(follower.getSync(13).data).toBe('entry 13')
    expect(follower.segments().length).toBe(wal.segments().length)
  })

  it.each([{ intervalMs: 3_600_000 }, 'never'] as const)('with sync %j sees entries only after fsync', async sync => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs, { sync })
    await fill(wal, 2)
    const follower = await follow(fs)
    await new Promise(resolve => setTimeout(resolve, 60))
    expect(follower.lastIndex).toBe(0)
    await wal.sync()
    await follower.waitForDurable(2)
    expect(follower.lastIndex).toBe(2)
  })

  it('neither writes nor fsyncs', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 8)
    await new Promise(resolve => setTimeout(resolve, 50))
    const operations = fs.operations
    const follower = await follow(fs)
    const tail = collect(follower)
    await until(() => tail.seen.length === 8)
    await follower.get(3)
    expect((await follower.verify()).ok).toBe(true)
    await follower.close()
    await tail.ended
    expect(fs.operations).toBe(operations)
  })

  it('has no write methods', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    const follower = (await follow(fs)) as unknown as Record<string, unknown>
    const writing = [
      'append',
      'submit',
      'appendBatch',
      'transaction',
      'truncateBefore',
      'truncateAfter',
      'reset',
      'rotate',
      'backup',
      'sync',
      'resume',
      'writable',
      'transform',
    ]
    for (const name of writing) {
      expect((wal as unknown as Record<string, unknown>)[name], name).toBeTypeOf('function')
      expect(follower[name], name).toBeUndefined()
    }
  })

  it('waits if a tail starts beyond the end', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 2)
    const follower = await follow(fs)
    const tail = collect(follower, { from: 9 })
    await fill(wal, 9)
    await until(() => tail.seen.length === 3)
    expect(tail.seen).toEqual(expected(9, 11))
    await walError(follower.get(12), 'WAL_INDEX_OUT_OF_RANGE')
  })

  it('seeks by timestamp in the active segment', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    for (let i = 1; i <= 8; i++) {
      await wal.append(`entry ${i}`, { timestamp: i * 1000 })
      if (i % 3 === 0) await wal.rotate()
    }
    const follower = await follow(fs)
    await follower.waitForCommit(8)
    const tail = collect(follower, { from: { timestamp: 7500 } })
    await until(() => tail.seen.length === 1)
    expect(tail.seen).toEqual(['entry 8'])
    expect(follower.segments().at(-1)).not.toHaveProperty('firstTimestamp')
  })

  it('fails a cursor whose next entry is removed by truncateBefore()', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 8)
    const follower = await follow(fs)
    await follower.waitForCommit(8)
    const slow = follower.tail({ from: 2, chunkMaxBytes: 1 })
    expect((await slow.next()).value?.index).toBe(2)
    await wal.truncateBefore(5)
    await until(() => follower.firstIndex === 5)
    // Entries that are already buffered may still be delivered.
    const rest = (async () => {
      for await (const { index } of slow) expect(index).toBe(3)
    })()
    expect(await walError(rest, 'WAL_TRUNCATED')).toMatchObject({ lost: 'before', firstIndex: 4 })
    expect(await replayAll(follower)).toEqual(expected(5, 8))
    await walError(follower.get(4), 'WAL_TRUNCATED')
  })

  it('reports WAL_TRUNCATED for a segment deleted since its last poll', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 8)
    const follower = await follow(fs, { pollIntervalMs: 3_600_000 })
    await wal.truncateBefore(7)
    expect(follower.firstIndex).toBe(1)
    expect(
      (
        await walError(
          Promise.resolve().then(() => follower.getSync(2)),
          'WAL_TRUNCATED',
        )
      ).lost,
    ).toBe('before')
    expect((await walError(follower.get(2), 'WAL_TRUNCATED')).lost).toBe('before')
    expect(follower.firstIndex).toBe(7)
  })

  it('fails only the cursors that delivered entries removed by truncateAfter()', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 8)
    const follower = await follow(fs)
    await follower.waitForCommit(8)
    const ahead = collect(follower)
    await until(() => ahead.seen.length === 8)
    const lagging = follower.tail({ chunkMaxBytes: 1 })
    for (let i = 1; i <= 4; i++) expect((await lagging.next()).value?.index).toBe(i)
    const waiting = collect(follower, { from: 12 })
    const truncated: object[] = []
    follower.on('truncate', event => truncated.push(event))
    await wal.truncateAfter(5)
    for (let i = 6; i <= 12; i++) await wal.append(`new ${i}`)
    expect(await walError(ahead.ended, 'WAL_TRUNCATED')).toMatchObject({ lost: 'after', firstIndex: 6 })
    const rest: (string | undefined)[] = []
    for (let i = 5; i <= 12; i++) rest.push((await lagging.next()).value?.data)
    expect(rest).toEqual(['entry 5', 'new 6', 'new 7', 'new 8', 'new 9', 'new 10', 'new 11', 'new 12'])
    await until(() => waiting.seen.length === 1)
    expect(waiting.seen).toEqual(['new 12'])
    // Events are emitted on the next tick, and the reads above can finish within this one.
    await until(() => truncated.length > 0)
    expect(truncated).toContainEqual({ firstIndex: 1, lastIndex: 5, side: 'after' })
  })

  it('follows reset()', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 5)
    const follower = await follow(fs)
    await follower.waitForCommit(5)
    const tail = collect(follower)
    await until(() => tail.seen.length === 5)
    await wal.reset(100)
    await wal.append('entry 100')
    await follower.waitForCommit(100)
    expect(follower).toMatchObject({ firstIndex: 100, lastIndex: 100 })
    expect(await walError(tail.ended, 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
    await wal.reset(50)
    await until(() => follower.lastIndex === 49)
    expect(follower.firstIndex).toBe(50)
  })

  it('continues across a writer restart', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 4)
    const follower = await follow(fs)
    const tail = collect(follower)
    await wal.close()
    const again = await write(fs)
    await fill(again, 4)
    await until(() => tail.seen.length === 8)
    expect(tail.seen).toEqual(expected(1, 8))
  })

  it('reads any encoding as bytes and rejects a different encoding', async () => {
    const fs = new SimulatedFileSystem()
    await (await write(fs)).append('hello')
    const raw = await followWal('/log', { fileSystem: fs })
    track(raw)
    await raw.waitForCommit(1)
    expect((await raw.get(1)).data).toEqual(Buffer.from('hello'))
    await walError(followWal('/log', { fileSystem: fs, encoding: json() }), 'WAL_MISMATCH')
  })

  it.each([
    [text(), 'a text', 'a text'],
    [json(), { a: [1] }, { a: [1] }],
    [structured(), new Map([['a', 1n]]), new Map([['a', 1n]])],
    [bytes(), 'bytes', Buffer.from('bytes')],
  ] as [Encoding<unknown>, unknown, unknown][])(
    'selects the stored encoding on request: %o',
    async (encoding, data, read) => {
      const fs = new SimulatedFileSystem()
      const wal = track(await openLog(fs, { encoding, format }))
      await wal.append(data)
      const follower: WalFollower<unknown> = await followWal('/log', { encoding: 'stored', fileSystem: fs })
      track(follower)
      expect((await follower.get(1)).data).toEqual(read)
    },
  )

  it('rejects a stored encoding that is not built in', async () => {
    const fs = new SimulatedFileSystem()
    track(await openLog(fs, { encoding: { ...json(), name: 'toString' }, format }))
    const error = await walError(followWal('/log', { encoding: 'stored', fileSystem: fs }), 'WAL_MISMATCH')
    expect(error.message).toContain("'toString', which is not built in (text, json, bytes, structured)")
    await walError(followWal('/log', { encoding: 'json' as never, fileSystem: fs }), 'WAL_INVALID_OPTION')
  })

  it('ends its readers when it is closed', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 3)
    const follower = await follow(fs)
    await follower.waitForCommit(3)
    const tail = collect(follower)
    await until(() => tail.seen.length === 3)
    const waiting = follower.waitForCommit(4)
    waiting.catch(() => undefined)
    await follower.close()
    await tail.ended
    await walError(waiting, 'WAL_CLOSED')
    await walError(follower.get(1), 'WAL_CLOSED')
    expect(follower.status).toBe('closed')
    await follower.close()
  })
})

describe('a follower that has seen three entries', () => {
  async function pair() {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await wal.appendBatch(['a', 'b', 'c'])
    return { wal, follower: await follow(fs, { pollIntervalMs: 3_600_000 }) }
  }

  it.each<[string, (wal: Writer) => Promise<unknown>, object[]]>([
    ['a batch', wal => wal.appendBatch(['d', 'e']), [{ firstIndex: 4, lastIndex: 5 }]],
    ['a rotation', wal => wal.rotate(), []],
    ['a rotation and an append', wal => wal.rotate().then(() => wal.append('d')), [{ firstIndex: 4, lastIndex: 4 }]],
    ['truncateBefore()', wal => wal.truncateBefore(3), [{ side: 'before', firstIndex: 3, lastIndex: 3 }]],
    ['truncateAfter()', wal => wal.truncateAfter(2), [{ side: 'after', firstIndex: 1, lastIndex: 2 }]],
    [
      'a replaced entry',
      wal => wal.truncateAfter(2).then(() => wal.append('C')),
      [{ side: 'after' }, { firstIndex: 3, lastIndex: 3 }],
    ],
    ['reset()', wal => wal.reset(1), [{ side: 'reset', firstIndex: 1, lastIndex: 0 }]],
  ])("emits the 'commit' and 'truncate' events of %s", async (_, change, expected) => {
    const { wal, follower } = await pair()
    const events: object[] = []
    for (const name of ['commit', 'truncate'] as const) follower.on(name, (event: object) => events.push(event))
    await change(wal)
    await follower.catchUp()
    await turns()
    expect(events).toMatchObject(expected)
  })

  it("emits no 'commit' event for an empty batch", async () => {
    const { wal, follower } = await pair()
    await wal.append('d', { producer: { id: 'p', sequence: 1 } })
    await follower.catchUp()
    await turns()
    const listener = vi.fn()
    follower.on('commit', listener)
    await wal.appendBatch([], { producer: { id: 'p', sequence: 2 } })
    await follower.catchUp()
    await turns()
    expect(listener).not.toHaveBeenCalled()
  })

  it('fails a reverse replay at reset(), although the log still ends after the entry that it yielded', async () => {
    const { wal, follower } = await pair()
    const cursor = follower.replay({ to: 2, reverse: true })
    await cursor.next()
    await wal.reset(3)
    await follower.catchUp()
    await walError(cursor.toArray(), 'WAL_TRUNCATED')
  })

  it('reports that a tail has fallen behind, and that it has caught up again', async () => {
    const { wal, follower } = await pair()
    const tail = follower.tail({ from: 3, chunkMaxEntries: 1 })
    await tail.next()
    const states = [tail.caughtUp]
    await wal.appendBatch(['d', 'e'])
    await follower.catchUp()
    for (let i = 0; i < 2; i++) states.push(await tail.next().then(() => tail.caughtUp))
    expect(states).toEqual([true, false, true])
  })

  it("emits 'close' once, and fails a tail that is opened afterward", async () => {
    const { follower } = await pair()
    const statuses: string[] = []
    follower.on('close', () => statuses.push(follower.status))
    await Promise.all([follower.close(), follower.close()])
    await turns()
    expect(statuses).toEqual(['closed'])
    await walError(follower.tail({ from: 'end' }).next(), 'WAL_CLOSED')
  })
})

describe('a consumer of a follower', () => {
  it('resumes from a checkpoint in a separate directory', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await write(fs)
    await fill(wal, 5)
    await fs.createDirectory('/mine')
    const before = (await fs.list('/log')).sort()
    const first = await follow(fs)
    await first.waitForCommit(5)
    const seen: number[] = []
    const consumer = first.consumer('billing', { directory: '/mine' })
    const running = consumer.run(entries => {
      for (const { index } of entries) seen.push(index)
    })
    await consumer.waitForProcessed(5)
    await consumer.stop()
    await running
    await first.close()
    expect(seen).toEqual([1, 2, 3, 4, 5])
    await fill(wal, 2)
    const second = await follow(fs)
    await second.waitForCommit(7)
    for await (const chunk of second.consumer('billing', { directory: '/mine' }).chunks()) {
      for (const { index } of chunk) seen.push(index)
      if (seen.length >= 7) break
    }
    await second.close()
    expect(seen).toEqual([1, 2, 3, 4, 5, 6, 7])
    expect((await fs.list('/log')).sort().filter(name => !/\.(wal|idx)$/.test(name))).toEqual(
      before.filter(name => !/\.(wal|idx)$/.test(name)),
    )
    expect(await fs.list('/mine')).toContain('billing')
  })

  it('requires a checkpoint directory', async () => {
    const fs = new SimulatedFileSystem()
    await write(fs)
    const follower = await follow(fs)
    expect(() => follower.consumer('billing')).toThrow(/directory/)
  })
})

describe('followWal() rejects', () => {
  it('a missing or empty directory', async () => {
    const fs = new SimulatedFileSystem()
    await walError(followWal('/log', { fileSystem: fs }), 'WAL_NOT_FOUND')
    await fs.createDirectory('/log')
    await walError(followWal('/log', { fileSystem: fs }), 'WAL_NOT_FOUND')
    await expect(followWal('')).rejects.toBeInstanceOf(TypeError)
  })

  it.each([[{ pollIntervalMs: 0 }], [{ sync: 'always' }], [{ pollingMs: 3 }], [{ startIndex: 5 }]])(
    'the options %j',
    async options => {
      await walError(followWal('/log', options as FollowOptions & { encoding?: undefined }), 'WAL_INVALID_OPTION')
    },
  )
})
