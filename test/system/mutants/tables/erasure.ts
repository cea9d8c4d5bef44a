import type { Mutant } from '../mutant.js'

export const ERASURE: readonly Mutant[] = [
  {
    name: 'a deletion overtakes a dead letter that is being written',
    file: 'src/consumers/delivery/dead-letters.ts',
    from: 'await storing.catch(() => undefined)',
    to: 'void storing',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'a deleted entry becomes a dead letter',
    file: 'src/consumers/delivery/dead-letters.ts',
    from: 'if (!areDeleted) return',
    to: 'if (true) return',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'dead letters are deleted before the deletion is durable',
    file: 'src/consumers/delivery/letter-deletions.ts',
    from: 'await secureDeletion(this.#state.log, deletion.index)',
    to: '',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'the checkpoint passes a deletion that the dead-letter log has not synced',
    file: 'src/consumers/delivery/letter-deletions.ts',
    from: 'log.supports.waitForDurable ?',
    to: 'false ?',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'a deletion takes the dead letters of another log',
    file: 'src/consumers/delivery/letter-deletions.ts',
    from: 'headers[SOURCE_LOG_HEADER] === history.logId && ',
    to: '',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'a deletion misses the dead letters of a forgotten epoch',
    file: 'src/consumers/delivery/letter-deletions.ts',
    from: 'source.epochCounter <= deletion.epochCounter',
    to: 'false',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'filterMetadata hides a deletion from the dead letters',
    file: 'src/consumers/state/reader.ts',
    from: '[chunk, this.#filteredDeletions]',
    to: '[chunk]',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
  {
    name: 'a cleared error stays in the older slot of a checkpoint',
    file: 'src/consumers/checkpoints/checkpoint-file.ts',
    from: 'both: this.#hasFailure',
    to: 'both: false',
    suites: ['test/consumers/letter-deletions.test.ts'],
  },
]
