import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { followWal, openWal, text, type WalFollower } from '../../src/index.js'
import { fill, open, range } from '../helpers/consumers/logs.js'
import { walError } from '../helpers/waiting.js'

const ids = (wal: WalFollower<unknown>) =>
  Promise.all(range(wal.firstIndex, wal.committedIndex).map(index => wal.entryId(index)))

describe.each(['binary', 'ndjson'] as const)('entryId() in a %s log', format => {
  it('is stable for surviving entries and differs for reused indexes', async () => {
    let { wal, fs } = await open({ format, sync: 'never' })
    const idByPayload = new Map<string, string>()
    const appendAndCheck = async () => {
      await wal.appendBatch(range(1, 3).map(n => String(idByPayload.size + n)))
      for await (const { index, data } of wal.replay()) {
        if (!idByPayload.has(data)) idByPayload.set(data, await wal.entryId(index))
        expect(await wal.entryId(index)).toBe(idByPayload.get(data))
      }
      expect(new Set(idByPayload.values()).size).toBe(idByPayload.size)
    }
    const reopen = async (directory: string, fileSystem = fs) => {
      fs = fileSystem
      wal = await openWal(directory, { encoding: text(), fileSystem, sync: 'never' })
    }
    for (const step of [
      () => wal.close().then(() => reopen('/log')),
      () => reopen('/log', fs.kill({ seed: 1 })),
      () => reopen('/log', fs.crash({ seed: 0 })),
      () => wal.truncateAfter(5),
      () => wal.truncateBefore(5, { keepHeld: false }),
      () => wal.sync().then(() => wal.backup('/backup')),
      () => wal.close().then(() => reopen('/backup')),
      () => wal.reset(1),
      () => wal.close(),
    ]) {
      await appendAndCheck()
      await step()
    }
  })

  it('is stable over more restarts than the manifest has epochs, and equal in a follower', async () => {
    let { wal, fs } = await open({ format, dsync: false })
    const expected: string[] = []
    for (let i = 0; i < 130; i++) {
      expected.push(await wal.entryId(await wal.append('x')))
      await wal.close()
      wal = (await open({ dsync: false }, { fs })).wal
    }
    const follower = await followWal('/log', { fileSystem: fs })
    expect([await ids(wal), await ids(follower)]).toEqual([expected, expected])
    await Promise.all([follower.close(), wal.close()])
  })
})

describe('entryId()', () => {
  it('differs between logs and rejects an index that is not in the log', async () => {
    const [{ wal }, { wal: other }] = [await open(), await open()]
    await Promise.all([fill(wal, 2), fill(other, 2)])
    expect(await wal.entryId(1)).not.toBe(await other.entryId(1))
    await wal.truncateBefore(2, { keepHeld: false })
    await expect(wal.entryId(1)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await expect(wal.entryId(3)).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
    await Promise.all([wal.close(), other.close()])
  })

  it('refers to the delivered entry in a handler, even after its index is reused', async () => {
    const { wal } = await open()
    await fill(wal, 1)
    const original = await wal.entryId(1)
    const running = wal.consumer('view').run(async ([entry], { entryId }) => {
      await wal.truncateAfter(0)
      await fill(wal, 1)
      expect(entryId(entry!)).toBe(original)
    })
    await walError(running, 'WAL_TRUNCATED')
    await wal.close()
  })
})

// Such a chunk would get the ids and the position of the entries that replaced it.
it('a consumer does not deliver a chunk that is truncated on its way from the cursor', async () => {
  const { wal } = await open()
  await fill(wal, 3)

  // The window is only a few microtasks long, so the cursor's answer waits for the truncation.
  const { log } = internalsOf(wal)!
  const openCursor = log.cursor.bind(log)
  log.cursor = options => {
    const cursor = openCursor(options)
    const next = cursor.next.bind(cursor)
    cursor.next = async () => {
      const chunk = await next()
      await wal.truncateAfter(1)
      await wal.appendBatch(['new 2', 'new 3'])
      return chunk
    }
    return cursor
  }

  const chunks = wal.consumer('view').chunks()
  expect(await walError(chunks.next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
  await wal.close()
})
