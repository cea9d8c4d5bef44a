import type { Mutant } from '../mutant.js'

const COMPACTOR = 'src/file-backend/rewriting/compactor.ts'
const REWRITER = 'src/file-backend/rewriting/rewriter.ts'
const STORE = 'src/segments/writing/segment-store.ts'
const ERASURE = ['test/file-backend/rewriting/erasure.test.ts']
const FAULTS = ['test/file-backend/rewriting/faults.long.test.ts']

export const COMPACTION: readonly Mutant[] = [
  {
    name: 'compaction ignores a replaced source file',
    file: REWRITER,
    from: 'current?.device !== source.device || current.inode !== source.inode',
    to: 'false',
    suites: FAULTS,
  },
  {
    name: 'compaction does not compare its copy',
    file: REWRITER,
    from: 'if (crc === expectedCrc) return',
    to: 'return',
    suites: FAULTS,
  },
  {
    name: 'compaction does not wait for backups',
    file: 'src/file-backend/file-log.ts',
    from: 'backups: this.#backups,',
    to: 'backups: { isRunning: false, idle: async () => undefined },',
    suites: FAULTS,
  },
  {
    name: 'compaction ignores entries truncated within a commit',
    file: COMPACTOR,
    from: '!mayEndInCommit &&',
    to: '',
    suites: ERASURE,
  },
  {
    name: 'compaction index survives a tail truncation',
    file: STORE,
    from: 'await this.#lowerCompactedIndex(index)',
    to: '',
    suites: ERASURE,
  },
]
