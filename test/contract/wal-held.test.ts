import { describe } from 'vitest'
import { SMALL, useTuning } from '../helpers/tuning.js'
import { abortSuite } from './abort-suite.js'
import { heldAppendSyncSuite } from './append-sync-suite.js'
import { closeSuite } from './close-suite.js'
import { eventSuite } from './event-suite.js'
import { type SimulatedFixtureFactory, simulatedFixtures } from './fixture.js'
import { openSuite } from './open-suite.js'
import { pressureSuite } from './pressure-suite.js'
import { rotationSuite } from './rotation-suite.js'
import { truncateSuite } from './truncate-suite.js'
import { watermarkSuite } from './watermark-suite.js'

function everySuite(worlds: SimulatedFixtureFactory): void {
  heldAppendSyncSuite(worlds)
  watermarkSuite(worlds)
  pressureSuite(worlds)
  rotationSuite(worlds)
  eventSuite(worlds)
  truncateSuite(worlds)
  abortSuite(worlds)
  closeSuite(worlds)
  openSuite(worlds)
}

// What depends on when the disk answers and what time it is, on a simulated disk by a clock that stands still.
describe.each([
  ['direct where the policy allows', {}],
  ['buffered', { io: 'buffered' }],
  ['ndjson', { format: 'ndjson' }],
  ['written by a thread', { writerThread: true }],
] as const)('a log on a held disk: %s', (_how, options) => {
  everySuite(simulatedFixtures(options))
})

describe.each([
  ['binary', {}],
  ['ndjson', { format: 'ndjson' }],
] as const)('a log on a held disk in a small world: %s', (_how, options) => {
  useTuning(SMALL)
  everySuite(simulatedFixtures(options))
})
