import type { Mutant } from '../mutant.js'

const CURSOR = 'src/engine/reading/key-cursor.ts'

const EDGE_CASES = ['test/file-backend/keys/key-cursor.test.ts']
const READS = {
  suites: ['test/contract/wal.test.ts', 'test/contract/faults.test.ts'],
  tests: 'reading by key|a key cursor',
}

export const KEY_CURSOR: readonly Mutant[] = [
  {
    name: 'a key tail does not resolve again after a truncation',
    file: CURSOR,
    from: 'if (this.isOpen && this.options.live) queueMicrotask(() => this.#resolveAhead())',
    to: '',
    ...READS,
  },
  {
    name: 'a key cursor skips the entry between two pages',
    file: CURSOR,
    from: 'this.#resolvedIndex = nextPageStart - 1',
    to: 'this.#resolvedIndex = nextPageStart',
    ...READS,
  },
  {
    name: 'a key cursor resolves across removed entries',
    file: CURSOR,
    from: 'if (isStartRemoved) throw truncatedBefore(firstIndex, log.firstIndex)',
    to: '',
    suites: EDGE_CASES,
  },
  {
    name: 'a key cursor keeps its resolved index after a truncation',
    file: CURSOR,
    from: 'Math.min(this.#resolvedIndex, firstUndelivered - 1, lastIndex)',
    to: 'Math.min(this.#resolvedIndex, lastIndex)',
    ...READS,
  },
]
