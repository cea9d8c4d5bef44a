import type { Mutant } from '../mutant.js'

export const CODEC: readonly Mutant[] = [
  {
    name: 'block checksums are not verified',
    file: 'src/codec/metadata/block.ts',
    from: 'if (view.getUint32(CRC_OFFSET, true) !== blockCrc(block)) return',
    to: 'if (false) return',
    suites: ['test/codec/block.test.ts'],
  },
  {
    name: 'a newer block version is accepted',
    file: 'src/codec/metadata/block.ts',
    from: 'version > highestVersion ||',
    to: 'false ||',
    suites: ['test/codec/block.test.ts'],
  },
]
