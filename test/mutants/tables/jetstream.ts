import type { Mutant } from '../mutant.js'

export const JETSTREAM: readonly Mutant[] = [
  {
    name: 'a takeover does not skip the pipelined sequences',
    file: 'src/jetstream/stream-store.ts',
    from: 'const minMessages = control.fenceSeq - lastSeq',
    to: 'const minMessages = 1',
    suites: ['test/jetstream/takeover.test.ts'],
  },
  {
    name: 'a partly stored batch counts as committed',
    file: 'src/jetstream/stored-state.ts',
    from: 'if (frame.hasMore) seq -=',
    to: 'if (frame.hasMore && frame.isControl) seq -=',
    suites: ['test/jetstream/limits.test.ts'],
  },
  {
    name: 'an unreachable bucket counts as empty',
    file: 'src/jetstream/session.ts',
    from: 'if (serverCode(error) !== STREAM_NOT_FOUND) throw error',
    to: '',
    suites: ['test/jetstream/retention.test.ts'],
  },
]
