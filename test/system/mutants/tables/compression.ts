import type { Mutant } from '../mutant.js'

const FILE = 'test/segments/reading/compressed-file.test.ts'
const INTEGRITY = 'test/integrity/compressed.integration.test.ts'

export const COMPRESSION: readonly Mutant[] = [
  {
    name: 'a corrupt block reads as preallocated zeros',
    file: 'src/codec/compression/members.ts',
    from: 'const CORRUPT_FILL = 0xff',
    to: 'const CORRUPT_FILL = 0',
    suites: [FILE],
  },
  {
    name: 'a compressed segment is accepted as the newest',
    file: 'src/segments/catalog/links.ts',
    from: 'else if (newest.compressedBytes !== undefined)',
    to: 'else if (newest.compressedBytes === -1)',
    suites: [INTEGRITY],
  },
]
