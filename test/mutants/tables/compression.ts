import type { Mutant } from '../mutant.js'

const FILE = 'test/segments/reading/compressed-file.test.ts'
const INTEGRITY = 'test/integrity/compressed.integration.test.ts'
const LOG = 'test/file-log/compression.integration.test.ts'

export const COMPRESSION: readonly Mutant[] = [
  {
    name: 'a corrupt block reads as preallocated zeros',
    file: 'src/codec/compression/members.ts',
    from: 'const CORRUPT_FILL = 0xff',
    to: 'const CORRUPT_FILL = 0',
    suites: [FILE],
  },
  {
    name: 'a corrupt block table is used',
    file: 'src/codec/compression/members.ts',
    from: '.readUInt32LE(12) !== footer.crc',
    to: '.readUInt32LE(12) < 0',
    suites: [FILE],
  },
  {
    name: 'a compressed segment is accepted as the newest',
    file: 'src/segments/catalog/links.ts',
    from: 'else if (newest.compressedBytes !== undefined)',
    to: 'else if (newest.compressedBytes === -1)',
    suites: [INTEGRITY],
  },
  {
    name: 'verify takes a corrupt block for a torn write',
    file: 'src/integrity/targets.ts',
    from: '|| compressedBytes !== undefined',
    to: '|| compressedBytes === -1',
    suites: [INTEGRITY],
  },
  {
    name: 'a backup decompresses segments',
    file: 'src/segments/backup/backup.ts',
    from: 'sealed && file instanceof CompressedFile',
    to: '!sealed && file instanceof CompressedFile',
    suites: [INTEGRITY],
  },
  {
    name: 'a failed compression is not retried',
    file: 'src/file-log/rewriting/background-compression.ts',
    from: "if (code === 'WAL_CORRUPT') this.#done.add(segment)",
    to: 'if (code !== undefined) this.#done.add(segment)',
    suites: [LOG],
  },
  {
    name: 'followers keep the uncompressed files open',
    file: 'src/file-log/rewriting/background-compression.ts',
    from: 'await writer.maintain(() => writer.recordCompaction(undefined))',
    to: 'await writer.maintain(async () => undefined)',
    suites: [LOG],
  },
]
