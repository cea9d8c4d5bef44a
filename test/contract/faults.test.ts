import { describe } from 'vitest'
import { simulatedFixtures } from '../helpers/log-fixture.js'
import { faultSuites, oneKeySuites } from './suites.js'

describe('simulated disk', () => {
  faultSuites(simulatedFixtures())
  oneKeySuites(simulatedFixtures())
})
