import type { Mutant } from '../mutant.js'

const suites = ['test/system/states/states.test.ts']

/** Each needs a certain call in a certain state of the log, which random tests meet only by chance. */
export const OVERLAPS: readonly Mutant[] = [
  {
    name: 'a conflict is reported although the competing commit has failed',
    file: 'src/log/writing/append-conditions.ts',
    from: 'this.#competingCommits.set(error, commit)',
    to: 'this.#competingCommits.set(error, commit.catch(() => undefined))',
    suites,
    tests: 'is idle.*many writes',
  },
  {
    name: 'sync() in a paused log overlooks an empty batch',
    file: 'src/log/writing/log-writer.ts',
    from: 'this.queue.items.every(item => isTask(item) && item.run === this.#assertRoom)',
    to: 'this.backlog.entries === 0',
    suites,
    tests: 'empty batch.*wal.sync',
  },
  {
    name: 'truncateBefore() in a paused log skips its fsync',
    file: 'src/log/writing/log-writer.ts',
    from: 'await this.syncStorage()\n    await this.truncateStorageHead(',
    to: 'if (!this.#stall.isPaused) await this.syncStorage()\n    await this.truncateStorageHead(',
    suites,
    tests: 'disk.*wal.truncateBefore',
  },
  {
    name: 'a late fsync counts for the next segment',
    file: 'src/segments/writing/segment-store.ts',
    from: 'writer !== this.#writer || writtenEnd <= this.#syncedEnd',
    to: 'writtenEnd <= this.#syncedEnd',
    suites,
    tests: 'rotated during.*wal.sync',
  },
  {
    name: 'waitForDurable() relies on the fsync of close()',
    file: 'src/log/writing/log-writer.ts',
    from: 'if (index > watermarks.durableIndex) await this.syncCommitted()',
    to: "if (index > watermarks.durableIndex && this.status !== 'closing') await this.syncCommitted()",
    suites,
    tests: 'close.*wal.waitForDurable',
  },
]
