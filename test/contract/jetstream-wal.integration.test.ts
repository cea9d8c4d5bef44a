import { describe } from 'vitest'
import { jetStreamFixture } from '../jetstream/fixture.js'
import { oneServer } from '../jetstream/one-server.js'
import { truncationOrderSuite } from './concurrent-truncation-suite.js'
import { idleCursorSuite } from './follow-suite.js'
import { basicSuites, faultSuites, streamSuites } from './suites.js'

describe('JetStream', () => {
  const nats = oneServer()
  const createFixture = Object.assign(() => jetStreamFixture(nats.nc), { hasFiles: false })
  basicSuites(createFixture)
  idleCursorSuite(createFixture)
  faultSuites(createFixture)
  streamSuites(createFixture)
  truncationOrderSuite(createFixture)
})
