import type { Mutant } from '../mutant.js'

export const FILE_SYSTEM: readonly Mutant[] = [
  {
    name: 'a replaced lock file is accepted',
    file: 'src/file-system/lock/kernel-lock.ts',
    from: 'if (isAtPath(path, fd)) return',
    to: 'if (true) return',
    suites: [
      'test/file-system/lock.integration.test.ts',
      'test/file-system/lock-owner.test.ts',
      'test/segments/writing/stale-lock.integration.test.ts',
    ],
  },
  {
    name: "another writer's lock record is erased",
    file: 'src/file-system/lock/kernel-lock.ts',
    from: 'if (readText(fd) === owner) await truncateFd(fd, 0)',
    to: 'await truncateFd(fd, 0)',
    suites: [
      'test/file-system/lock.integration.test.ts',
      'test/file-system/lock-owner.test.ts',
      'test/segments/writing/stale-lock.integration.test.ts',
      'test/segments/writing/ownership.integration.test.ts',
    ],
  },
  {
    name: 'a pid from another namespace is checked locally',
    file: 'src/file-system/lock/owner.ts',
    from: 'if (!isSamePidNamespace(owner)) return true',
    to: '',
    suites: ['test/file-system/lock-owner.test.ts'],
  },
  {
    name: 'a writer on another host counts as dead',
    file: 'src/file-system/lock/owner.ts',
    from: 'if (host !== hostName()) return true',
    to: 'if (host !== hostName()) return false',
    suites: [
      'test/file-system/lock.integration.test.ts',
      'test/file-system/lock-owner.test.ts',
      'test/segments/writing/stale-lock.integration.test.ts',
    ],
  },
  {
    name: 'an existing file is replaced',
    file: 'src/file-system/rename-no-replace.ts',
    from: 'if ((await fs.stat(path)) !== undefined) throw existsError(path)',
    to: '',
    suites: ['test/file-system/rename-no-replace.test.ts'],
  },
  {
    name: 'any link() error falls back to rename()',
    file: 'src/file-system/rename-no-replace.ts',
    from: 'if (!NO_LINKS.has(errnoOf(error)) && !isHeldOpen(fs, error)) throw error',
    to: '',
    suites: ['test/file-system/rename-no-replace.test.ts'],
  },
  {
    name: 'the older slot wins',
    file: 'src/file-system/two-slot-file.ts',
    from: 'return a.sequence > b.sequence ? a : b',
    to: 'return a.sequence < b.sequence ? a : b',
    suites: ['test/file-system/two-slot-file.test.ts'],
  },
  {
    name: 'the only synced slot is overwritten',
    file: 'src/file-system/two-slot-file.ts',
    from: 'if (!this.#initialValue) return',
    to: 'return',
    suites: ['test/file-system/two-slot-file.test.ts'],
  },
  {
    name: 'a lock of another kind is ignored',
    file: 'src/segments/writing/lock.ts',
    from: 'if (isSameKind || request.forceUnlock)',
    to: 'if (true)',
    suites: ['test/segments/writing/lock-kinds.long.test.ts'],
  },
  {
    name: 'recovery does not wait for the displaced writer',
    file: 'src/segments/writing/lock.ts',
    from: 'if (inOwnerFile?.mayBeAlive || inLockFile?.mayBeAlive)',
    to: 'if (false)',
    suites: ['test/segments/writing/lock-kinds.long.test.ts'],
  },
  {
    name: 'a manifest update by another process is ignored',
    file: 'src/file-system/two-slot-file.ts',
    from: 'block.readBigUInt64LE(SEQUENCE_OFFSET) > this.#highestSequence',
    to: 'false',
    suites: ['test/segments/writing/lock-kinds.long.test.ts'],
  },
]
