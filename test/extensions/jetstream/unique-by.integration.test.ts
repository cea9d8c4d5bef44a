import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { afterAll, expect, it, onTestFinished, vi } from 'vitest'
import type { LogBackend } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { backupFollower } from '../../../src/extensions/jetstream/backup.js'
import { openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { framesOf } from '../../../src/extensions/jetstream/inspect.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, openWal, text, type Wal } from '../../../src/index.js'
import { appendTo } from '../../../src/rxjs.js'
import { importRows, type Row, row } from '../../helpers/corrections.js'
import { openFollower, openWriter, storedData, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { rejection, walError } from '../../helpers/waiting.js'

const nats = oneServer()
const root = tempDirectory('unique-by')
afterAll(() => rmSync(root, { recursive: true }))

const options = { uniqueBy: (text: string) => text, timeOf: (text: string) => Number(text) }
const store = (wal: Wal<string>, ...texts: string[]) => pipeline(texts, wal.writable(options))

it('stores each record once across a takeover', async () => {
  const name = uniqueName()
  const replaced = await openWriter(nats.nc, name)
  await store(replaced, '1', '2')
  const successor = await openWriter(nats.nc, name, { takeOver: true })
  await store(successor, '2', '3')

  await rejection(store(replaced, '3', '4'))
  await store(successor, '4', '1')
  expect(await storedData(nats.nc, name)).toEqual(['1', '2', '3', '4'])
})

it.each([
  ['json()', json<Row>()],
  ['an upcast', json({ upcast: value => value as Row })],
])('fetches the entries in bulk for a rerun in which every id is corrected, with %s', async (_, encoding) => {
  await using wal = await openJetStreamWal(nats.nc, uniqueName(), { encoding, durability: 'quorum' })
  const rows = Array.from({ length: 300 }, (_, n) => row(`id-${(n * n) % 41}`, n, n))
  await importRows(wal, rows)
  const fetches = vi.spyOn(internalsOf(wal)!.log as unknown as LogBackend<Row>, 'getStored')
  expect(await importRows(wal, rows)).toMatchObject({ skippedChunks: 300 })
  expect(fetches.mock.calls.length).toBeLessThan(10)
})

it('keeps the time of the deleted records in a copy to a file log', async () => {
  const wal = await openWriter(nats.nc, uniqueName())
  await store(wal, '10', '30')
  await wal.truncateBefore(2)
  const copy = await openLog(new SimulatedFileSystem())
  onTestFinished(() => copy.close())
  await copyWal(wal, copy)

  await walError(store(copy, '10'), 'WAL_TRUNCATED')
  await store(copy, '11', '30')
  expect(copy.lastIndex).toBe(3)
})

it.each([
  ['in the past', 0],
  ['ahead of the clock', Date.now() + 3_600_000],
])('keeps the time of the deleted records in a backup, if it is %s', async (_, start) => {
  const [deleted, kept, fresh] = [10, 30, 40].map(offset => String(start + offset)) as [string, string, string]
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  await store(wal, deleted, kept)
  await wal.truncateBefore(2)

  const [ofWriter, ofFollower] = [join(root, `${name}-writer`), join(root, `${name}-follower`)]
  await wal.backup(ofWriter)
  const follower = await openFollower(nats.nc, name)
  await backupFollower({ internals: internalsOf(follower)!, frames: framesOf(follower) }, ofFollower, {})
  for (const directory of [ofWriter, ofFollower]) {
    await using backup = await openWal(directory, { encoding: text() })
    await walError(store(backup, deleted), 'WAL_TRUNCATED')
    await store(backup, kept, fresh)
    expect(backup.lastIndex).toBe(3)
  }
})

it('refuses appendTo(), and a stream without timeOf on a log with retention, at the call', async () => {
  const wal = await openWriter(nats.nc, uniqueName(), { retention: { maxAgeMs: 60_000 } })
  expect(() => appendTo(wal, options)).toThrow('Use transform() instead')
  expect(() => wal.writable({ uniqueBy: options.uniqueBy })).toThrow("also needs 'timeOf'")
})
