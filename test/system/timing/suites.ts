import { atomicSuite } from './atomic-suite.js'
import { backpressureSuite } from './backpressure-suite.js'
import type { Tier } from './cells.js'
import { interruptionSuite } from './interruption-suite.js'
import { linesSuite } from './lines-suite.js'
import { readConditionsSuite } from './read-conditions-suite.js'
import { readerSuite } from './reader-suite.js'
import { removalSuite } from './removal-suite.js'
import { rotationSuite } from './rotation-suite.js'
import { sleeperSuite } from './sleeper-suite.js'
import { waitSuite } from './wait-suite.js'
import { writeConditionsSuite } from './write-conditions-suite.js'

export function timingSuites(tier: Tier): void {
  atomicSuite(tier)
  backpressureSuite(tier)
  interruptionSuite(tier)
  readerSuite(tier)
  readConditionsSuite(tier)
  writeConditionsSuite(tier)
  sleeperSuite(tier)
  waitSuite(tier)
  removalSuite(tier)
  rotationSuite(tier)
  linesSuite(tier)
}
