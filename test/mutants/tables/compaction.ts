import type { Mutant } from '../mutant.js'

const COMPACTOR = 'src/file-log/rewriting/compactor.ts'
const REWRITER = 'src/file-log/rewriting/rewriter.ts'
const STORE = 'src/segments/writing/segment-store.ts'
const ERASURE = ['test/file-log/compaction/erasure.test.ts']
const FAULTS = ['test/file-log/compaction/faults.test.ts']
const READERS = ['test/file-log/compaction/readers.test.ts']

export const COMPACTION: readonly Mutant[] = [
  {
    name: 'compaction keeps the old key table',
    file: REWRITER,
    from: 'await removeFile(fs, keyTableName(segment.path))',
    to: 'await undefined',
    suites: FAULTS,
  },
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
    name: 'compaction fills the disk',
    file: REWRITER,
    from: 'freeBytes >= writeBytes + headroom',
    to: 'true',
    suites: FAULTS,
  },
  {
    name: 'compaction does not wait for backups',
    file: 'src/file-log/file-log.ts',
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
    name: 'compaction keeps a replaced torn segment',
    file: STORE,
    from: 'this.#torn = config.torn',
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
  {
    name: 'compaction rotations count toward maxSegments',
    file: 'src/file-log/retention-policy.ts',
    from: 'i > 0 && header.isContinuation',
    to: 'false',
    suites: ERASURE,
  },
  {
    name: 'compaction leaves followers with the old files',
    file: 'src/file-log/follower.ts',
    from: 'this.#side.filesReplaced(segments)',
    to: '',
    suites: READERS,
  },
  {
    name: 'compaction leaves followers with the old key tables',
    file: 'src/file-log/follower.ts',
    from: 'this.keyIndex.dropSealedTables()',
    to: '',
    suites: READERS,
  },
  {
    name: 'compaction hides a head truncation from a cursor',
    file: 'src/file-log/reading/file-cursor.ts',
    from: 'index < this.log.firstIndex && this.#hasStubs(block)',
    to: 'false',
    suites: READERS,
  },
  {
    name: 'compaction hides a head truncation from a follower',
    file: 'src/file-log/reading/file-cursor.ts',
    from: 'await this.log.follower.refresh()',
    to: 'await undefined',
    suites: READERS,
  },
]
