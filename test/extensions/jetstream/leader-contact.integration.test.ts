import { expect, it, onTestFinished, vi } from 'vitest'
import { Session } from '../../../src/extensions/jetstream/session.js'
import { asClusterMember } from '../../helpers/jetstream/connections.js'
import { openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'

const nats = oneServer()

it('does not reconnect for a log without a leader while the leader of another log answers', async () => {
  const reconnect = vi.fn(async () => {})
  const connection = asClusterMember(nats.nc, reconnect)
  const name = uniqueName()
  await (await openWriter(nats.nc, name)).close()
  const healthy = await Session.create('test', connection, name, { requestTimeoutMs: 60_000 })
  const leaderless = await Session.create('test', connection, uniqueName(), {})
  onTestFinished(() => {
    healthy.close()
    leaderless.close()
  })

  let now = 0
  function failFor(seconds: number): void {
    for (const end = now + 1000 * seconds; now < end; now += 1000) leaderless.leaderContact.onFailure(now, now + 1000)
  }

  failFor(8)
  await healthy.streamInfo(`WAL_${name}`)
  failFor(8)
  expect(reconnect).not.toHaveBeenCalled()

  failFor(8)
  expect(reconnect).toHaveBeenCalled()
})
