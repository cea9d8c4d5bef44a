import { describe, expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { openLog } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'
import { contentOf, fill, isWhole, scenes, segmentBytes, soon } from './scene.js'

const scene = scenes()
const small = { segmentMaxBytes: 8192 }

describe('a standby', () => {
  it('gets what there was and what comes, and reads the same', async () => {
    const wal = await scene.writer('writer', small)
    await fill(wal, 300)
    const server = await scene.serve(wal)
    const standby = await scene.standby(server.port)
    await standby.replication.waitForLive()
    await fill(wal, 300, 'later')
    await wal.appendBatch(['a', 'batch', 'of', 'four'], { term: 7 })
    const transaction = wal.transaction()
    transaction.append('in a transaction')
    transaction.append('of two')
    await transaction.commit()
    await standby.waitForCommit(wal.lastIndex)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
    expect(standby.segments().map(({ id, firstIndex }) => ({ id, firstIndex }))).toEqual(
      wal.segments().map(({ id, firstIndex }) => ({ id, firstIndex })),
    )
    expect(standby.stats().segments).toBeGreaterThan(5)
  })

  it('holds the same bytes, and is a whole log for everybody else', async () => {
    const { wal, standby } = await scene.pair(small)
    await fill(wal, 200)
    await soon(() => standby.lastIndex === wal.lastIndex)
    const ends = new Map(wal.segments().map(({ path, bytes }) => [path.split('/').at(-1)!, bytes]))
    await wal.close()
    await standby.close()
    const copy = await segmentBytes(scene.path('standby'))
    const original = await segmentBytes(scene.path('writer'))
    expect([...copy.keys()]).toEqual([...original.keys()])
    for (const [name, bytes] of copy)
      expect(bytes.subarray(0, ends.get(name)).equals(original.get(name)!.subarray(0, ends.get(name)))).toBe(true)
    expect(await isWhole(scene.path('standby'))).toBe(true)
  })

  it('shows only what the writer has on stable storage too', async () => {
    const { wal, standby } = await scene.pair({ sync: 'never' })
    const index = await wal.append('in the page cache there')
    await wal.waitForReplicas(index)
    expect(standby.replication.status().durableIndex).toBe(index)
    expect(standby.lastIndex).toBe(0)
    await wal.sync()
    await soon(() => standby.lastIndex === index)
  })

  it('shows what comes without reading its own files for it', async () => {
    const wal = await scene.writer()
    const server = await scene.serve(wal)
    const fileSystem = new SimulatedFileSystem()
    // No look by the clock: how many there are of those depends on how long this takes.
    const standby = await scene.standby(server.port, 'standby', { fileSystem, pollIntervalMs: 60_000 })
    await standby.replication.waitForLive()
    await standby.waitForCommit(await wal.append('the first one'))
    const opened = vi.spyOn(fileSystem, 'open')
    for (let i = 0; i < 100; i++) await standby.waitForCommit(await wal.append('one more'))
    expect(opened.mock.calls.length).toBeLessThan(10)
  })

  it('follows truncations at both ends, a reset and rotations, as they happen', async () => {
    const { wal, standby } = await scene.pair(small)
    const told: string[] = []
    standby.on('truncate', ({ side, firstIndex, lastIndex }) => told.push(`${side} ${firstIndex} ${lastIndex}`))
    await fill(wal, 200)
    await wal.truncateBefore(50)
    await wal.truncateAfter(150)
    await fill(wal, 20, 'instead')
    await wal.rotate()
    await fill(wal, 20, 'behind a rotation')
    await soon(() => standby.lastIndex === wal.lastIndex && standby.firstIndex === 50)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
    await wal.reset(100)
    await fill(wal, 10, 'anew')
    await soon(() => standby.lastIndex === wal.lastIndex && standby.firstIndex === 100)
    expect(standby.firstIndex).toBe(100)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
    expect(told.filter(line => line.startsWith('before 50')).length).toBe(1)
    expect(told.filter(line => line.startsWith('reset 100')).length).toBe(1)
    await standby.close()
    expect(await isWhole(scene.path('standby'))).toBe(true)
  })

  it('copies a log of lines of text as well', async () => {
    const { wal, standby } = await scene.pair({ format: 'ndjson', segmentMaxBytes: 4096 })
    await fill(wal, 150)
    await soon(() => standby.lastIndex === wal.lastIndex)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
    await standby.close()
    expect(await isWhole(scene.path('standby'))).toBe(true)
  })

  it('goes on where it was after it was closed, and while its writer is opened anew', async () => {
    const { wal, server, standby } = await scene.pair(small)
    await fill(wal, 100)
    await soon(() => standby.lastIndex === wal.lastIndex)
    await standby.close()
    await fill(wal, 100, 'meanwhile')
    await wal.close()
    const again = await scene.writer('writer', small)
    await fill(again, 100, 'in a new life')
    const next = await scene.serve(again)
    const back = await scene.standby(next.port)
    await back.replication.waitForLive()
    await soon(() => back.lastIndex === again.lastIndex)
    expect(back.replication.status().bases).toBe(0)
    expect(await contentOf(back)).toEqual(await contentOf(again))
    expect(server.address).toBeUndefined()
  })

  it('keeps everybody else from writing to its directory', async () => {
    await scene.pair()
    await walError(openLog(scene.path('standby')), 'WAL_LOCKED')
  })

  it('reads what it has while its writer cannot be reached', async () => {
    const { wal, server, standby } = await scene.pair()
    await fill(wal, 10)
    await soon(() => standby.lastIndex === 10)
    await standby.close()
    await server.close()
    const alone = await scene.standby(server.port)
    expect(alone.lastIndex).toBe(10)
    expect(alone.replication.status()).toMatchObject({ state: 'connecting', connects: 0 })
    expect(alone.replication.status().error).toBeInstanceOf(Error)
  })
})

describe('a large log', () => {
  it('is sent in pieces, with entries larger than one', async () => {
    const { wal, standby } = await scene.pair({ segmentMaxBytes: 4 << 20 })
    const large = 'x'.repeat(3 << 20)
    await Promise.all([wal.append(large), wal.append('small'), wal.append(large)])
    await wal.append('last')
    await soon(() => standby.lastIndex === 4)
    expect((await standby.get(3)).data).toBe(large)
    expect(await contentOf(standby)).toEqual(await contentOf(wal))
  })
})
