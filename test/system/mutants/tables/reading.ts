import type { Mutant } from '../mutant.js'

export const READING: readonly Mutant[] = [
  {
    name: 'a chunk that was truncated on its way to a consumer is delivered',
    file: 'src/consumers/state/reader.ts',
    from: 'this.isStale || this.isLost) continue',
    to: 'this.isStale) continue',
    suites: ['test/consumers/entry-id.test.ts'],
  },
  {
    name: 'expectedLastIndex is not compared',
    file: 'src/log/errors.ts',
    from: 'if (expected === lastIndex) return',
    to: 'return',
    suites: ['test/system/contract/wal.test.ts', 'test/system/contract/wal.integration.test.ts'],
  },
]
