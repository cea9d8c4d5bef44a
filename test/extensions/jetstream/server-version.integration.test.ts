import { readFileSync } from 'node:fs'
import { expect, it, vi } from 'vitest'
import { withServerVersion } from '../../helpers/jetstream/connections.js'
import { openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { fromRoot } from '../../helpers/project.js'
import { page } from '../../helpers/samples/jetstream-programs.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()
const [, TESTED = ''] = /nats-server\/v2@v(\S+)/.exec(readFileSync(fromRoot('scripts/install-test-tools.sh'), 'utf8'))!

/** Uses a writer and a follower, and returns what they have warned of. */
async function warningsOn(version: string) {
  const [connection, name] = [withServerVersion(nats.nc, version), uniqueName()]
  const logger = { debug() {}, info() {}, warn: vi.fn(), error() {} }
  const wal = await openWriter(connection, name, { logger })
  await wal.consumer('sink').checkpoint(await wal.append('a'))
  await openFollower(connection, name, { logger })
  return logger.warn.mock.calls.filter(([, message]) => message.includes('older'))
}

it('claims the version that the tests run on', () => {
  expect(page).toContain(`${TESTED} or later`)
})

it.for([TESTED, '2.100.0', '3.0.0-RC.1'])('does not warn of nats-server %s', async version => {
  expect(await warningsOn(version)).toEqual([])
})

it.for(['2.12.0', '2.12.15', '2.15.2'])('warns once for each open of nats-server %s', async version => {
  // The command's logger prints the field `error` only if it is an Error.
  const error = expect.objectContaining({ message: expect.stringMatching(`${version}.*${TESTED}`) })
  const warning = [{ version, error }, expect.anything()]
  expect(await warningsOn(version)).toMatchObject([warning, warning])
})

it('refuses a server without atomic batches', async () => {
  const { message } = await walError(warningsOn('2.9.25'), 'WAL_UNSUPPORTED_VERSION')
  expect(message).toContain(`${TESTED} or later`)
})
