import { describe } from 'vitest'
import { realFixtures } from '../helpers/log-fixture.js'
import { idleCursorSuite } from './follow-suite.js'
import { basicSuites } from './suites.js'

// faults.test.ts adds the suites that need a simulated disk, and wal.integration.test.ts the remaining configurations.
describe('real file system', () => {
  basicSuites(realFixtures())
  idleCursorSuite(realFixtures())
})
