import type { Mutant } from '../mutant.js'

export const CODEC: readonly Mutant[] = [
  {
    name: 'the recovery point may exceed the safe integers',
    file: 'src/codec/metadata/manifest.ts',
    from: 'numbers.every(Number.isSafeInteger) ? manifest : undefined',
    to: 'manifest',
    suites: ['test/codec/manifest.test.ts', 'test/segments/recovery/large-numbers.test.ts'],
  },
  {
    name: 'segment header numbers are not validated',
    file: 'src/codec/metadata/segment-header.ts',
    from: 'isValid = hasSafeNumbers(header) &&',
    to: 'isValid =',
    suites: ['test/integrity/hostile.test.ts', 'test/segments/recovery/large-numbers.test.ts'],
  },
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
  {
    name: 'unknown block flags are ignored',
    file: 'src/codec/metadata/block.ts',
    from: '(incompatible & ~KNOWN_INCOMPATIBLE) !== 0',
    to: 'false',
    suites: ['test/codec/block.test.ts'],
  },
  {
    name: 'lone surrogates are stored',
    file: 'src/codec/encodings/encoding.ts',
    from: 'if (data.isWellFormed()) return data',
    to: 'return data',
    suites: ['test/codec/encoding.test.ts'],
  },
  {
    name: 'invalid UTF-8 is decoded',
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
