import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, expect, it, onTestFinished, vi } from 'vitest'
import { json, text } from '../../src/codec/encodings/encoding.js'
import type { Wal } from '../../src/core/types.js'
import { openJetStream, openJetStreamWal } from '../../src/jetstream/open.js'
import { appendEach, collectData } from '../contract/fixture.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { walError } from '../helpers/waiting.js'
import { eventually, openWriter, startServer, uniqueName } from './helpers.js'
import { oneServer } from './one-server.js'

const nats = oneServer()
const root = tempDirectory('jetstream')
afterAll(() => rmSync(root, { recursive: true }))

it('copies the stored bytes without decoding them', async () => {
  const encoding = json<number>({ upcast: euros => 100 * Number(euros) })
  const wal = await openJetStreamWal(nats.nc, uniqueName(), { encoding })
  onTestFinished(() => wal.close())
  await wal.append(2, { key: 'k', producer: { id: 'p', sequence: 7 } })
  const copy = await openLog((await wal.backup(join(root, 'upcast'))).directory, { encoding })
  expect([await collectData(copy.replay()), await copy.version('k'), await copy.lastSequence('p')]).toEqual([
    [200],
    1,
    7n,
  ])
  await copy.close()
})

it('copies an entry that exceeds the default limit of a file log', async () => {
  const { nc } = await startServer({ maxPayload: '20MB' })
  const wal = await openWriter(nc, 'large', { maxEntryBytes: 17 << 20, requestTimeoutMs: 60_000 })
  await wal.append('x'.repeat(17 << 20))
  expect(await wal.backup(join(root, 'large'))).toMatchObject({ lastIndex: 1 })
})

it('suspends retention until the copy is complete', async () => {
  const clock = new ManualClock()
  const options = { encoding: text(), retention: { maxBytes: 1, holdForConsumers: false } }
  const wal = (await openJetStream(nats.nc, uniqueName(), options, clock)) as unknown as Wal<string>
  onTestFinished(() => wal.close())
  await appendEach(wal, '1', '2', '3')
  const backup = wal.backup(join(root, 'retention'))
  await clock.advance(50)
  const copy = await openLog((await backup).directory, { encoding: text() })
  expect(await collectData(copy.replay())).toEqual(['1', '2', '3'])
  await copy.close()
  await clock.advance(5000)
  await eventually(() => wal.firstIndex === 3)
})

it('reports a file system error as WAL_IO', async () => {
  const wal = await openWriter(nats.nc, uniqueName())
  writeFileSync(join(root, 'file'), '')
  await walError(wal.backup(join(root, 'file', 'backup')), 'WAL_IO')
})

it('logs a warning for a checkpoint that it omits', async () => {
  const logger = { debug() {}, info() {}, warn: vi.fn(), error() {} }
  const wal = await openWriter(nats.nc, uniqueName(), { logger })
  await wal.consumer('view').checkpoint(await wal.append('undone'))
  await wal.truncateAfter(0)
  await wal.backup(join(root, 'diverged'))
  expect(logger.warn).toHaveBeenCalledWith(
    expect.objectContaining({ consumer: 'view' }),
    expect.stringMatching(/omits/),
  )
})
