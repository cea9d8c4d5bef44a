import type { Mutant } from '../mutant.js'

const READ_SIDE = 'src/file-backend/reading/read-side.ts'

export const CACHES: readonly Mutant[] = [
  {
    name: 'the tail cache keeps truncated and erased entries',
    file: READ_SIDE,
    from: '    this.#entries.clear()\n    this.tailCache.clear()',
    to: '    this.#entries.clear()',
    suites: ['test/file-backend/reading/entry-cache.test.ts'],
  },
  {
    name: 'an outdated producer state is used for the recovery start',
    file: 'src/segments/reading/producers.ts',
    from: 'replay?.scanner.offset === active.end.offset && replay.unapplied.length === 0 ? replay.states : undefined',
    to: 'replay?.states',
    suites: ['test/segments/reading/producers.test.ts'],
  },
]
