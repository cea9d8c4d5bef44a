import type { Mutant } from '../mutant.js'

export const CODEC: readonly Mutant[] = [
  {
    name: "the manifest's floor need not be a safe number",
    file: 'src/codec/metadata/manifest.ts',
    from: 'numbers.every(Number.isSafeInteger) ? manifest : undefined',
    to: 'manifest',
    suites: ['test/codec/manifest.test.ts', 'test/segments/recovery/large-numbers.test.ts'],
  },
  {
    name: 'any number of a header is taken',
    file: 'src/codec/metadata/segment-header.ts',
    from: 'isValid = hasSafeNumbers(header) &&',
    to: 'isValid =',
    suites: ['test/integrity/hostile.test.ts', 'test/segments/recovery/large-numbers.test.ts'],
  },
  {
    name: "a block's checksum is not compared",
    file: 'src/codec/metadata/block.ts',
    from: 'if (view.getUint32(CRC_OFFSET, true) !== blockCrc(block)) return',
    to: 'if (false) return',
    suites: ['test/codec/block.test.ts'],
  },
  {
    name: 'a later version of a block is read',
    file: 'src/codec/metadata/block.ts',
    from: 'version > highestVersion ||',
    to: 'false ||',
    suites: ['test/codec/block.test.ts'],
  },
  {
    name: 'unknown flags of a block are passed over',
    file: 'src/codec/metadata/block.ts',
    from: '(incompatible & ~KNOWN_INCOMPATIBLE) !== 0',
    to: 'false',
    suites: ['test/codec/block.test.ts'],
  },
  {
    name: 'text that is not well formed is stored',
    file: 'src/codec/encodings/encoding.ts',
    from: 'if (data.isWellFormed()) return data',
    to: 'return data',
    suites: ['test/codec/encoding.test.ts'],
  },
  {
    name: 'bytes that are no text are read as text',
    file: 'src/codec/encodings/encoding.ts',
    from: "if (decoded.includes('\\ufffd') && !isUtf8(stored)) throw",
    to: 'if (false) throw',
    suites: ['test/codec/encoding.test.ts'],
  },
  {
    name: 'a regular expression becomes an empty object',
    file: 'src/codec/encodings/json-loss.ts',
    from: 'types.isRegExp(data) ||',
    to: '',
    suites: ['test/codec/lossless-encodings.test.ts'],
  },
  {
    name: 'an invalid date is stored as null',
    file: 'src/codec/encodings/json-loss.ts',
    from: 'Number.isNaN(data.getTime()) ?',
    to: 'false ?',
    suites: ['test/codec/lossless-encodings.test.ts'],
  },
]
