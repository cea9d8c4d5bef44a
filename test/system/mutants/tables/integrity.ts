import type { Mutant } from '../mutant.js'

export const INTEGRITY: readonly Mutant[] = [
  {
    name: 'a repaired log is not synced',
    file: 'src/integrity/repaired-log.ts',
    from: '    await file.sync()\n',
    to: '',
    suites: ['test/integrity/repair.integration.test.ts', 'test/integrity/random.buffers.integration.test.ts'],
  },
  {
    name: 'repair continues past an undeclared gap',
    file: 'src/integrity/repair-plan.ts',
    from: 'if (source.firstIndex > next) break',
    to: '',
    suites: ['test/integrity/repair.integration.test.ts'],
  },
]
