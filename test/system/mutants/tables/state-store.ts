import type { Mutant } from '../mutant.js'

export const STATE_STORE: readonly Mutant[] = [
  {
    name: 'a state store commits input that is not durable',
    file: 'src/state-store/input.ts',
    from: 'settledIndex(this.#log) < lastIndex',
    to: 'false',
    suites: ['test/state-store/power-loss.test.ts'],
  },
  {
    name: 'a state store does not sync its changelog',
    file: 'src/state-store/changelog.ts',
    from: '    await this.sync()\n',
    to: '',
    suites: ['test/state-store/power-loss.test.ts'],
  },
  {
    name: 'a state store does not sync its results',
    file: 'src/state-store/output.ts',
    from: '    await this.sync()\n',
    to: '',
    suites: ['test/state-store/power-loss.test.ts'],
  },
  {
    name: 'a state store does not undo an interrupted commit',
    file: 'src/state-store/committer.ts',
    from: 'recovered.uncommittedKeys.length > 0',
    to: 'false',
    suites: ['test/state-store/power-loss.test.ts'],
  },
  {
    name: 'a state store does not undo a refused commit',
    file: 'src/state-store/committer.ts',
    from: 'await this.#undo(changes.items.keys())',
    to: '',
    suites: ['test/state-store/model.test.ts'],
  },
  {
    name: 'a state store does not repeat its last mark',
    file: 'src/state-store/committer.ts',
    from: 'mark.batch === undefined',
    to: 'true',
    suites: ['test/state-store/logs.test.ts'],
  },
  {
    name: 'a state store takes a cut batch for a crash',
    file: 'src/state-store/output.ts',
    from: 'if (chunk.length > 0) return true',
    to: 'if (chunk.length > 0) return false',
    suites: ['test/state-store/logs.test.ts'],
  },
  {
    name: 'a state store truncates under a backup',
    file: 'src/state-store/changelog.ts',
    from: 'if (log.isBackingUp)',
    to: 'if (false)',
    suites: ['test/state-store/logs.test.ts'],
  },
  {
    name: 'a state store skips the position of an erased chunk',
    file: 'src/state-store/input.ts',
    from: ' ?? (() => true)',
    to: '',
    suites: ['test/state-store/process.test.ts'],
  },
]
