// Code that both backends share must not give advice that works only for files.
import { once } from 'node:events'
import { pipeline } from 'node:stream/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { expect, it, vi } from 'vitest'
import { health } from '../../../src/index.js'
import { openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()
const FOR_FILES = /disk|directory|openWal|backup\.md/

it('names the limit of a full JetStream stream in health()', async () => {
  const wal = await openWriter(nats.nc, uniqueName(), { maxBytes: 200_000 })
  const paused = once(wal, 'pause')
  while (wal.status === 'open') await Promise.race([wal.append('x'.repeat(10_000)), paused])
  expect(health(wal).reasons).toEqual([expect.stringContaining('max_bytes (200000)')])
})

it('warns that maxBytes does not limit an existing JetStream stream, unless that has a limit', async () => {
  for (const maxBytes of [undefined, 2e6]) {
    const name = uniqueName()
    await (await openWriter(nats.nc, name, { maxBytes })).close()
    const logger = { debug() {}, info() {}, warn: vi.fn(), error() {} }
    await openWriter(nats.nc, name, { maxBytes: 1e6, logger })
    expect(logger.warn).toHaveBeenCalledTimes(maxBytes === undefined ? 1 : 0)
  }
})

it('names max_payload for an entry that is too large', async () => {
  const wal = await openWriter(nats.nc, uniqueName())
  const entry = 'x'.repeat(nats.nc.info!.max_payload)
  await expect(wal.append(entry)).rejects.toThrow('max_payload')
  await expect(pipeline([entry], wal.writable({ producer: { id: 'upload' } }))).rejects.toThrow('max_payload')
})

it('does not speak of files for the position or the checkpoint of a deleted log', async () => {
  const name = uniqueName()
  const deleted = await openWriter(nats.nc, name)
  const position = await deleted.entryId(await deleted.append('a'))
  await deleted.consumer('mail').checkpoint(1)
  await deleted.close()
  await (await jetstreamManager(nats.nc)).streams.delete(`WAL_${name}`)

  const wal = await openWriter(nats.nc, name)
  const replay = async () => wal.replay({ from: { position } }).toArray()
  const run = async () => wal.consumer('mail').run(() => {})
  expect((await walError(replay(), 'WAL_TRUNCATED')).message).not.toMatch(FOR_FILES)
  expect((await walError(run(), 'WAL_MISMATCH')).message).not.toMatch(FOR_FILES)
})
