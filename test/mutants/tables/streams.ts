import type { Mutant } from '../mutant.js'

export const STREAMS: readonly Mutant[] = [
  {
    name: 'a stream never yields to the event loop',
    file: 'src/streams/appender.ts',
    from: 'this.#chunksThisTurn < sizes.chunksPerTurn',
    to: 'this.#chunksThisTurn >= 0',
    suites: [
      'test/streams/back-pressure.test.ts',
      'test/contract/wal.test.ts',
      'test/contract/wal.integration.test.ts',
    ],
  },
  {
    name: 'a stream ignores the high-water mark',
    file: 'src/streams/appender.ts',
    from: 'this.#log.writableNeedDrain || ',
    to: '',
    suites: [
      'test/streams/back-pressure.test.ts',
      'test/contract/wal.test.ts',
      'test/contract/wal.integration.test.ts',
    ],
  },
  {
    name: "write() ignores the log's backpressure",
    file: 'src/streams/appender.ts',
    from: 'if (!isWaiting) return hasRoom',
    to: 'return hasRoom',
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
    name: 'lines() drops an unterminated last line',
    file: 'src/streams/line-splitter.ts',
    from: 'this.#takePartial(Buffer.alloc(0))',
    to: 'Buffer.alloc(0)',
    suites: ['test/streams/lines.test.ts'],
  },
  {
    name: 'a transform emits entries from other writers',
    file: 'src/streams/transform.ts',
    from: 'if (this.#unemitted.take(entry.index) && !isErased(entry)) more',
    to: 'if (true) more',
    suites: ['test/streams/transform.test.ts'],
  },
  {
    name: 'a tail can be iterated twice',
    file: 'src/streams/iterator.ts',
    from: "if (this.#isIterated) throw iteratedTwice('cursor')",
    to: '',
    suites: ['test/streams/iterator.test.ts'],
  },
  {
    name: 'entries can be piped into a byte stream',
    file: 'src/streams/lifecycle.ts',
    from: 'if (writableObjectMode !== false) return',
    to: 'return',
    suites: ['test/streams/piping.test.ts'],
  },
]
