import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { expect, it, onTestFinished } from 'vitest'
import type * as Example from '../../examples/integrations/jetstream.js'
import { flights } from '../../examples/support/flights.js'
import { followJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json } from '../../src/index.js'
import { NatsCluster } from '../helpers/jetstream/cluster.js'
import { runNodeInTempDir } from '../helpers/process.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { importExample } from '../helpers/samples/run-examples.js'

it('stores each flight once through the loss of the leader, and a second run', async () => {
  const cluster = await NatsCluster.start()
  onTestFinished(() => cluster.remove())
  const compiled = await compileExamples('jetstream')
  const { importFlights } = await importExample<typeof Example>(compiled, 'integrations/jetstream')
  const servers = cluster.rewriteAddresses('127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224')
  const connection = await cluster.connect()
  await expect(importFlights(flights, servers.split(','))).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
  const created = await runNodeInTempDir(
    [join(compiled, 'three-hosts/create-log.js'), 'flights', ...servers.split(',')],
    100_000,
  )
  expect(created.ended, created.output).toBe(0)

  async function follow() {
    const follower = await followJetStreamWal(connection, 'flights', { encoding: json() })
    onTestFinished(() => follower.close())
    return follower
  }
  async function* killLeaderPartway() {
    const follower = await follow()
    const manager = await jetstreamManager(connection)
    yield* flights.slice(0, 8000)
    await follower.waitForCommit(4000)
    const info = await manager.streams.info('WAL_flights')
    cluster.signal(info.cluster!.leader!, 'SIGKILL')
    yield* flights.slice(8000)
  }
  expect(await importFlights(killLeaderPartway(), servers.split(','))).toEqual({ skipped: 0, appended: 20_000 })

  const { ended, output } = await runNodeInTempDir([join(compiled, 'integrations/jetstream.js'), servers], 100_000)
  expect(ended, output).toBe(0)
  const stored = await (await follow()).replay().toArray()
  expect(stored.map(({ data }) => data)).toEqual(flights)
})
