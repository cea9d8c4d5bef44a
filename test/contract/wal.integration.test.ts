import { describe } from 'vitest'
import { IS_SOAK } from '../helpers/tier.js'
import { SMALL, UNOPTIMIZED } from '../helpers/tuning.js'
import { useTuning } from '../helpers/use-tuning.js'
import { truncationOrderSuite } from './concurrent-truncation-suite.js'
import { realFixtures, simulatedFixtures } from './fixture.js'
import { idleCursorSuite } from './follow-suite.js'
import { basicSuites, faultSuites, streamSuites } from './suites.js'

// Starts a thread for each test. The simulated thread below, test/kernel and the fuzzer cover this mode in CI.
if (IS_SOAK)
  describe('real file system with a writer thread', () => {
    basicSuites(realFixtures({ writerThread: true }))
    idleCursorSuite(realFixtures({ writerThread: true }))
  })

describe('simulated disk', () => {
  truncationOrderSuite(simulatedFixtures({ reserveBytes: 0 }))
  streamSuites(simulatedFixtures({ format: 'ndjson', segmentMaxBytes: 1 << 16 }))
})

describe.each([{ dsync: false }, { format: 'ndjson' }, { writerThread: true }] as const)(
  'simulated disk, %j',
  options => {
    faultSuites(simulatedFixtures(options))
  },
)

describe.each(['binary', 'ndjson'] as const)('%s', format => {
  describe('with many segments', () => {
    basicSuites(simulatedFixtures({ format, segmentMaxBytes: 5000, rotation: { maxEntries: 20 } }))
    streamSuites(simulatedFixtures({ format, segmentMaxBytes: 2000, rotation: { maxEntries: 50 } }))
  })

  describe('without optimizations', () => {
    useTuning(UNOPTIMIZED)
    basicSuites(simulatedFixtures({ format, segmentMaxBytes: 60_000 }))
  })

  describe('with small buffers', () => {
    useTuning(SMALL)
    faultSuites(simulatedFixtures({ format }))
  })
})

describe.each([false, true])('small segments and buffers, writerThread: %s', writerThread => {
  useTuning(SMALL)
  basicSuites(simulatedFixtures({ segmentMaxBytes: 60_000, writerThread }))
})
