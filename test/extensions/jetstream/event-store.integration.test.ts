import { join } from 'node:path'
import { expect, it } from 'vitest'
import { restoreToStream } from '../../../src/extensions/jetstream/restore.js'
import { aggregates, bytes, followWal, openWal, text } from '../../../src/index.js'
import { openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { rejection } from '../../helpers/waiting.js'

const nats = oneServer()

it('refuses retention in the backup of an event store, and in a stream that is restored from it', async () => {
  const [name, restored, retention] = [uniqueName(), uniqueName(), { maxAgeMs: 1 }]
  const refusal = { code: 'WAL_INVALID_OPTION', message: expect.stringContaining('is an event store') }
  const wal = await openWriter(nats.nc, name)
  await aggregates(wal, { initial: () => 0, evolve: count => count + 1 }).update('k', () => ['event'])

  const { directory } = await wal.backup(join(nats.server.directory, name))
  expect(await rejection(openWal(directory, { encoding: text(), retention }))).toMatchObject(refusal)

  await using backup = await followWal(directory, { encoding: { ...bytes(), name: 'text' } })
  await restoreToStream(backup, { connection: nats.nc, name: restored }, { encodingName: 'text', durability: 'quorum' })
  expect(await rejection(openWriter(nats.nc, restored, { retention }))).toMatchObject(refusal)
})
