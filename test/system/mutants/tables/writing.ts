import type { Mutant } from '../mutant.js'

export const WRITING: readonly Mutant[] = [
  {
    name: 'a segment accepts entries above its stored limit',
    file: 'src/file-backend/writing/file-writer.ts',
    from: 'return store.limitsGrew && commits.some(',
    to: 'return false && commits.some(',
    suites: ['test/segments/recovery/limits.test.ts'],
  },
  {
    name: 'an entry in the middle ends its batch',
    file: 'src/engine/writing/commit-builder.ts',
    from: 'i === count - 1 ? FLAG_ENDS_BATCH : 0',
    to: 'FLAG_ENDS_BATCH',
    suites: [
      'test/contract/wal.test.ts',
      'test/contract/faults.test.ts',
      'test/contract/wal.integration.test.ts',
      'test/file-backend/reading/slices.test.ts',
    ],
  },
  {
    name: 'a write spans a rotation',
    file: 'src/file-backend/writing/file-writer.ts',
    from: 'if (isTask(item) || item === openCommit || item.rotateBefore) break',
    to: 'if (isTask(item) || item === openCommit) break',
    suites: ['test/file-backend/writing/write-groups.long.test.ts'],
  },
  {
    name: 'an open commit joins a combined write',
    file: 'src/file-backend/writing/file-writer.ts',
    from: 'if (isTask(item) || item === openCommit || item.rotateBefore) break',
    to: 'if (isTask(item) || item.rotateBefore) break',
    suites: ['test/file-backend/writing/write-groups.long.test.ts'],
  },
  {
    name: 'a commit is acknowledged without a sync',
    file: 'src/file-backend/writing/file-writer.ts',
    from: 'if (syncing !== undefined) await syncing',
    to: '',
    suites: [
      'test/contract/wal.test.ts',
      'test/contract/faults.test.ts',
      'test/contract/wal.integration.test.ts',
      'test/system/guard/calls.integration.test.ts',
    ],
  },
  {
    name: 'queued segments are acknowledged before the manifest names them',
    file: 'src/segments/writing/segment-store.ts',
    from: 'await reserve.use(() => this.#saveManifest({ newestId: id, recoveryPoint: recoveryPointAt(id, start) }))',
    to: '',
    suites: ['test/file-backend/writing/queued-segments.test.ts'],
  },
  {
    name: 'a task rotates beside segments that the manifest does not name',
    file: 'src/file-backend/writing/file-writer.ts',
    from: 'if (this.#unrecorded !== undefined) throw new PublishDeclined(this.#unrecorded.error)',
    to: '',
    suites: ['test/file-backend/writing/queued-segments.test.ts'],
  },
  {
    name: 'a partial write is not rolled back',
    file: 'src/file-backend/writing/file-writer.ts',
    from: 'if (isHead) await this.#discardPartialWrite()',
    to: '',
    suites: ['test/file-backend/writing/disk-full.test.ts'],
  },
]
