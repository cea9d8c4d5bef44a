import { describe } from 'vitest'
import { simulatedFixtures } from '../helpers/log-fixture.js'
import { IS_SOAK } from '../helpers/tier.js'
import { SMALL, UNOPTIMIZED } from '../helpers/tuning.js'
import { useTuning } from '../helpers/use-tuning.js'
import { truncationOrderSuite } from './concurrent-truncation-suite.js'
import { basicSuites, faultSuites, streamSuites } from './suites.js'

describe('simulated disk', () => {
  truncationOrderSuite(simulatedFixtures({ reserveBytes: 0 }))
  streamSuites(simulatedFixtures({ format: 'ndjson', segmentMaxBytes: 1 << 16 }))
})

describe.each([{ dsync: false }, { format: 'ndjson' }] as const)('simulated disk, %j', options => {
  faultSuites(simulatedFixtures(options))
})

// The suites above cover NDJSON with the default tuning.
describe.each(IS_SOAK ? (['binary', 'ndjson'] as const) : (['binary'] as const))('%s', format => {
  describe('with many segments', () => {
    basicSuites(simulatedFixtures({ format, segmentMaxBytes: 5000, rotation: { maxEntries: 20 } }))
    streamSuites(simulatedFixtures({ format, segmentMaxBytes: 2000, rotation: { maxEntries: 50 } }))
  })

  describe.runIf(IS_SOAK)('without optimizations', () => {
    useTuning(UNOPTIMIZED)
    basicSuites(simulatedFixtures({ format, segmentMaxBytes: 60_000 }))
  })

  describe('with small buffers', () => {
    useTuning(SMALL)
    faultSuites(simulatedFixtures({ format }))
  })
})

describe.runIf(IS_SOAK)('small segments and buffers', () => {
  useTuning(SMALL)
  basicSuites(simulatedFixtures({ segmentMaxBytes: 60_000 }))
})

describe('NDJSON with small segments and buffers', () => {
  useTuning(SMALL)
  basicSuites(simulatedFixtures({ format: 'ndjson', segmentMaxBytes: 60_000 }))
})
