import { join } from 'node:path'
import { expect, it } from 'vitest'
import { restoreToStream } from '../../../src/extensions/jetstream/restore.js'
import { bytes, followWal } from '../../../src/index.js'
import { openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()

it('holds entries for a consumer without a checkpoint in a stream that is restored from a backup', async () => {
  const [name, restored] = [uniqueName(), uniqueName()]
  const first = await openWriter(nats.nc, name)
  await Promise.all([first.consumer('mailer').run(() => {}), first.close()])
  const wal = await openWriter(nats.nc, name)
  await wal.append('order')

  const { directory } = await wal.backup(join(nats.server.directory, name))
  await using backup = await followWal(directory, { encoding: { ...bytes(), name: 'text' } })
  await restoreToStream(backup, { connection: nats.nc, name: restored }, { encodingName: 'text', durability: 'quorum' })
  const copy = await openWriter(nats.nc, restored)
  expect(await walError(copy.truncateBefore(2), 'WAL_UNSUPPORTED')).toMatchObject({ heldBy: ["consumer 'mailer'"] })
})
