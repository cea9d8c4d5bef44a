import type { Mutant } from '../mutant.js'

export const STREAMS: readonly Mutant[] = [
  {
    name: 'a stream takes chunks for ever',
    file: 'src/streams/intake.ts',
    from: 'this.#chunksThisTurn < sizes.chunksPerTurn',
    to: 'this.#chunksThisTurn >= 0',
    suites: [
      'test/streams/back-pressure.test.ts',
      'test/contract/wal.test.ts',
      'test/contract/wal.integration.test.ts',
    ],
  },
  {
    name: 'a stream does not wait above the mark',
    file: 'src/streams/intake.ts',
    from: 'if (this.#log.writableNeedDrain) return false',
    to: '',
    suites: [
      'test/streams/back-pressure.test.ts',
      'test/contract/wal.test.ts',
      'test/contract/wal.integration.test.ts',
    ],
  },
  {
    name: "a write's answer ignores the log",
    file: 'src/streams/intake.ts',
    from: 'if (!isHolding) return more',
    to: 'return more',
    suites: [
      'test/streams/back-pressure.test.ts',
      'test/contract/wal.test.ts',
      'test/contract/wal.integration.test.ts',
    ],
  },
  {
    name: 'observe never yields',
    file: 'src/streams/rxjs/delivery.ts',
    from: '% sizes.emitsPerTurn === 0',
    to: '% sizes.emitsPerTurn === -1',
    suites: ['test/streams/rxjs.test.ts'],
  },
  {
    name: 'a stream of lines forgets the rest',
    file: 'src/streams/lines.ts',
    from: 'if (this.#unfinished.length > 0) this.push',
    to: 'if (false) this.push',
    suites: ['test/streams/lines.test.ts'],
  },
  {
    name: 'a transform pushes what is not its own',
    file: 'src/streams/transform.ts',
    from: 'if (this.#unemitted.take(entry.index)) more',
    to: 'if (true) more',
    suites: ['test/streams/transform.test.ts'],
  },
  {
    name: 'a readable hands out what was taken back',
    file: 'src/streams/readable.ts',
    from: 'if (this.#lastPushed > kept) this.#rewindBuffer()',
    to: '',
    suites: ['test/streams/readable.test.ts', 'test/contract/wal.test.ts', 'test/contract/wal.integration.test.ts'],
  },
  {
    name: 'an iterator hands out what was taken back',
    file: 'src/streams/iterator.ts',
    from: 'while (limit < this.#limit && (this.#chunk[limit]?.index ?? 0) <= kept) limit++',
    to: 'limit = this.#limit',
    suites: ['test/log/truncation.test.ts', 'test/contract/wal.test.ts', 'test/contract/wal.integration.test.ts'],
  },
  {
    name: 'one tail in two loops',
    file: 'src/streams/iterator.ts',
    from: "if (this.#isIterated) throw iteratedTwice('cursor')",
    to: '',
    suites: ['test/streams/iterator.test.ts'],
  },
  {
    name: 'bytes may be piped from entries',
    file: 'src/streams/lifecycle.ts',
    from: 'if (writableObjectMode !== false) return',
    to: 'return',
    suites: ['test/streams/edges.test.ts'],
  },
]
