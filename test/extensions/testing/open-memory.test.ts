import { once } from 'node:events'
import { expect, it, onTestFinished, vi } from 'vitest'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { MemoryStorage, openMemoryWal } from '../../../src/extensions/testing/index.js'
import { json, text } from '../../../src/index.js'
import { collectData } from '../../helpers/log-fixture.js'
import { turns, walError } from '../../helpers/waiting.js'

it('keeps entries and checkpoints when reopened on the same storage', async () => {
  const options = { encoding: text(), storage: new MemoryStorage() }
  const wal = await openMemoryWal(options)
  await wal.appendBatch(['a', 'b', 'c'])
  await wal.consumer('view').checkpoint(2)
  await walError(openMemoryWal(options), 'WAL_LOCKED')
  await wal.close()
  await walError(openMemoryWal({ ...options, encoding: json() }), 'WAL_MISMATCH')
  await using reopened = await openMemoryWal(options)
  expect([reopened.lastIndex, reopened.consumer('view').checkpointIndex]).toEqual([3, 2])
})

it('applies concurrent truncations in call order', async () => {
  await using wal = await openMemoryWal({ encoding: text() })
  await wal.appendBatch([...'abcdefghij'])
  await Promise.all([wal.truncateBefore(8), wal.truncateBefore(3)])
  expect([wal.firstIndex, (await wal.get(8)).data]).toEqual([8, 'h'])
})

it('delays, pauses and fails appends according to setDisk()', async () => {
  const wal = await openMemoryWal()
  wal.setDisk('held')
  const delayed = wal.append('delayed')
  await turns()
  wal.setDisk('held')
  await turns()
  expect(wal.committedIndex).toBe(0)
  wal.setDisk('ok')
  expect(await delayed).toBe(1)

  wal.setDisk('full')
  const paused = wal.append('paused')
  await once(wal, 'pause')
  await walError(wal.append('rejected'), 'WAL_NO_SPACE')
  wal.setDisk('ok')
  await wal.resume()
  expect(await paused).toBe(2)

  wal.setDisk('broken')
  await walError(wal.append('lost'), 'WAL_FAILED')
  await wal.close()
})

it.each(['full', 'broken'] as const)('reopens with a working disk after closing with a %s one', async state => {
  const options = { encoding: text(), storage: new MemoryStorage() }
  const wal = await openMemoryWal(options)
  await wal.append('a')
  wal.setDisk(state)
  const rejected = expect(wal.append('lost')).rejects.toThrow()
  await turns()
  await wal.close()
  await rejected
  await using reopened = await openMemoryWal(options)
  wal.setDisk(state)
  await reopened.append('b')
  expect(await collectData(reopened.replay())).toEqual(['a', 'b'])
})

it('rejects invalid disk states and options that need a real file system', async () => {
  await walError(openMemoryWal({ fileMode: 0o600 } as never), 'WAL_INVALID_OPTION')
  await using wal = await openMemoryWal()
  expect(() => wal.setDisk('ful' as never)).toThrow(/'ful'/)
})

it('writes backups to the file system of its storage', async () => {
  const storage = new MemoryStorage()
  await using wal = await openMemoryWal({ storage })
  await wal.append('a')
  await wal.backup('/backup')
  expect(await verifyWal('/backup', { fileSystem: storage.fileSystem })).toMatchObject({ ok: true, entries: 1 })
})

it('works under fake timers and takes timestamps from the fake clock', async () => {
  vi.useFakeTimers({ now: 1234 })
  onTestFinished(() => void vi.useRealTimers())
  await using wal = await openMemoryWal()
  expect((await wal.get(await wal.append('a'))).timestamp).toBe(1234)
})

it('does not accumulate a history of unsynced writes', async () => {
  const storage = new MemoryStorage()
  await using wal = await openMemoryWal({ storage, sync: 'never' })
  for (let n = 0; n < 1000; n++) await wal.append('a')
  // Seed 0 discards exactly the writes that the simulation still tracks as unsynced.
  const { entries } = await verifyWal(wal.directory, { fileSystem: storage.fileSystem.crashImage({ seed: 0 }) })
  expect(entries).toBeGreaterThan(700)
})
