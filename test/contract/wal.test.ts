import { describe } from 'vitest'
import { realFixtures, simulatedFixtures } from '../helpers/log-fixture.js'
import { idleCursorSuite } from './follow-suite.js'
import { basicSuites, faultSuites, oneKeySuites } from './suites.js'

// wal.integration.test.ts runs the same suites in the remaining configurations.
describe('real file system', () => {
  basicSuites(realFixtures())
  idleCursorSuite(realFixtures())
})

describe('simulated disk', () => {
  faultSuites(simulatedFixtures())
  oneKeySuites(simulatedFixtures())
})
