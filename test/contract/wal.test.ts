import { describe } from 'vitest'
import { SMALL, UNOPTIMIZED, useTuning } from '../helpers/tuning.js'
import { appendSuite } from './append-suite.js'
import { appendSyncSuite } from './append-sync-suite.js'
import { type FixtureFactory, realFixtures, simulatedFixtures } from './fixture.js'
import { followSuite, idleCursorSuite } from './follow-suite.js'
import { headersSuite } from './headers-suite.js'
import { markerSuite } from './marker-suite.js'
import { readSuite } from './read-suite.js'
import { reverseSuite } from './reverse-suite.js'
import { sideBySideSuite } from './side-by-side-suite.js'

function everySuite(worlds: FixtureFactory): void {
  appendSuite(worlds)
  appendSyncSuite(worlds)
  headersSuite(worlds)
  readSuite(worlds)
  reverseSuite(worlds)
  markerSuite(worlds)
  sideBySideSuite(worlds)
  followSuite(worlds)
}

describe.each([
  ['', {}],
  [', written by a thread', { writerThread: true }],
] as const)('a log on the real file system%s', (_how, options) => {
  const worlds = realFixtures(options)
  everySuite(worlds)
  idleCursorSuite(worlds)
})

describe.each([['binary'], ['ndjson']] as const)("a log of many segments on a simulated disk, format '%s'", format => {
  const worlds = simulatedFixtures({ format, segmentMaxBytes: 5000, rotation: { maxEntries: 20 } })
  everySuite(worlds)
})

describe.each([['binary'], ['ndjson']] as const)("a log without what is there for speed, format '%s'", format => {
  useTuning(UNOPTIMIZED)
  everySuite(simulatedFixtures({ format, segmentMaxBytes: 60_000 }))
})

describe.each([
  ['binary', {}],
  ['ndjson', { format: 'ndjson' }],
  ['written by a thread', { writerThread: true }],
] as const)('a log in a small world: %s', (_how, options) => {
  useTuning(SMALL)
  const worlds = simulatedFixtures({ segmentMaxBytes: 60_000, ...options })
  everySuite(worlds)
})
