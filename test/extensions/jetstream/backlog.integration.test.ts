import { describe, it } from 'vitest'
import { BACKLOG, expectToCatchUp, SINKS, SteadySource } from '../../helpers/consumers/steady-source.js'
import { openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'

const nats = oneServer()

describe.each(Object.entries(SINKS))('%s catches up with a steady source', (_, sink) => {
  it.each(['writer', 'follower'])('on a %s', async role => {
    const name = uniqueName()
    const source = new SteadySource()
    const writer = await openWriter(nats.nc, name)
    await source.append(writer, BACKLOG)

    const reader = role === 'writer' ? writer : await openFollower(nats.nc, name)
    await expectToCatchUp(sink, { source, writer, reader })
  })
})
