import type { Mutant } from '../mutant.js'

export const READING: readonly Mutant[] = [
  {
    name: 'places that cannot be are read',
    file: 'src/log/reading/offset-tables.ts',
    from: 'isPossible ? limit - offset : 0',
    to: 'limit - offset',
    suites: ['test/log/reading/segment-index.test.ts'],
  },
  {
    name: 'windows are as large as asked for, whatever is in use',
    file: 'src/log/reading/window-reader.ts',
    from: '? wanted : Math.min(wanted, sizes.smallWindowBytes)',
    to: '? wanted : wanted',
    suites: ['test/log/read-ahead.test.ts', 'test/log/windows.test.ts'],
  },
  {
    name: 'the last commits are kept without bound',
    file: 'src/log/reading/tail-cache.ts',
    from: 'return count > 1 && (this.#bytes > this.#maxBytes ||',
    to: 'return count > 1 && (this.#bytes < 0 ||',
    suites: ['test/log/tail-cache.test.ts'],
  },
  {
    name: 'pieces of the last commits are without number',
    file: 'src/log/reading/tail-cache.ts',
    from: 'count > sizes.maxRecentPieces',
    to: 'count < 0',
    suites: ['test/log/tail-cache.test.ts'],
  },
  {
    name: 'what is awaited is dropped too',
    file: 'src/log/reading/tail-cache.ts',
    from: 'while (this.#isFull() && lastIndexOf(this.#blocks[this.#head]!) < awaited)',
    to: 'while (this.#isFull())',
    suites: ['test/log/tail-cache.test.ts'],
  },
  {
    name: 'files that nobody reads stay open',
    file: 'src/log/reading/segment-files.ts',
    from: 'this.#shared.size > sizes.maxIdleFiles',
    to: 'this.#shared.size < 0',
    suites: ['test/log/segment-files.test.ts'],
  },
  {
    name: 'a file in use is closed',
    file: 'src/log/reading/segment-files.ts',
    from: 'if (shared.refCount === 0 && shared.file !== undefined) this.#close(shared)',
    to: 'if (shared.file !== undefined) this.#close(shared)',
    suites: ['test/log/segment-files.test.ts'],
  },
  {
    name: 'expectedLastIndex is not compared',
    file: 'src/log/reading/errors.ts',
    from: 'if (expected === lastIndex) return',
    to: 'return',
    suites: ['test/contract/wal.test.ts', 'test/contract/wal.integration.test.ts'],
  },
  {
    name: 'what an index leads to is not looked for elsewhere',
    file: 'src/log/reading/read-side.ts',
    from: 'const exact = await this.tables.rebuild(segment, index)',
    to: 'const exact = await this.tables.find(segment, index)',
    suites: ['test/log/reading/segment-index.test.ts'],
  },
  {
    name: 'a cursor begins with a whole window',
    file: 'src/log/reading/block-source.ts',
    from: 'this.#nextBytes = Math.min(sizes.firstWindowBytes, targetBytes)',
    to: 'this.#nextBytes = targetBytes',
    suites: ['test/guard/calls.test.ts'],
  },
]
