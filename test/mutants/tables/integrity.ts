import type { Mutant } from '../mutant.js'

export const INTEGRITY: readonly Mutant[] = [
  {
    name: 'verify trusts the end offset in a header',
    file: 'src/integrity/targets.ts',
    from: 'Math.min(endOffset, fileBytes)',
    to: 'endOffset',
    suites: ['test/integrity/hostile.test.ts'],
  },
  {
    name: 'a torn write is reported as corruption',
    file: 'src/integrity/verify-segment.ts',
    from: '!target.sealed && corruption.offset >= offset',
    to: 'target.sealed && corruption.offset >= offset',
    suites: ['test/integrity/verify.test.ts'],
  },
  {
    name: "the last commit's checksum is not compared by verify",
    file: 'src/integrity/verify-segment.ts',
    from: '&& crc === knownEnd.commitCrc)',
    to: '&& crc !== undefined)',
    suites: ['test/integrity/fork.test.ts', 'test/integrity/verify.test.ts'],
  },
  {
    name: 'a repaired log is not synced',
    file: 'src/integrity/repaired-log.ts',
    from: '    await file.sync()\n',
    to: '',
    suites: ['test/integrity/repair.integration.test.ts', 'test/integrity/random.integration.test.ts'],
  },
  {
    name: 'repair continues past an undeclared gap',
    file: 'src/integrity/repair-plan.ts',
    from: 'if (source.firstIndex > next) break',
    to: '',
    suites: ['test/integrity/repair.integration.test.ts'],
  },
]
