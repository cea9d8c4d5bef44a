import type { NatsConnection } from '@nats-io/nats-core'
import { beforeAll, beforeEach, describe, type TestContext } from 'vitest'
import { NatsCluster } from '../helpers/jetstream/cluster.js'
import { jetStreamFixture } from '../helpers/jetstream/fixture.js'
import { oneServer } from '../helpers/jetstream/one-server.js'
import { busyWriterSuite } from './busy-writer-suite.js'
import { idleCursorSuite } from './follow-suite.js'
import { holdsTableSuite } from './holds-table-suite.js'
import { basicSuites, faultSuites, oneKeySuites, streamSuites } from './suites.js'

let current: TestContext
beforeEach(context => {
  current = context
})

describe('JetStream', () => {
  const nats = oneServer()
  const createFixture = Object.assign(() => jetStreamFixture(nats.nc, current), { hasFiles: false })
  basicSuites(createFixture)
  idleCursorSuite(createFixture)
  faultSuites(createFixture)
  streamSuites(createFixture)
  oneKeySuites(createFixture)
  holdsTableSuite(createFixture)
})

// Replicas lag a busy leader, and any of them may answer a read.
describe('JetStream on three nodes', () => {
  let connection: NatsConnection
  beforeAll(async () => {
    const cluster = await NatsCluster.start()
    connection = await cluster.connect()
    return () => cluster.remove()
  })
  busyWriterSuite(() => jetStreamFixture(connection, current))
})
