import { expect, it, onTestFinished, vi } from 'vitest'
import { HashedKey } from '../../src/codec/keys/hashed-key.js'
import { logSeed } from '../../src/codec/record/checksum.js'
import { KeyTable } from '../../src/extensions/jetstream/key-table.js'

const LOG_ID = '00112233445566778899aabbccddeeff'
const hashIn = (logId: string) => new HashedKey(logId).set('account-1').hash >>> 0

it('keeps the hash of stored key tables, which would otherwise miss their keys', () => {
  expect(hashIn(LOG_ID)).toBe(0x32c9104c)
})

it('hashes a key differently in two logs whose entries have the same checksums', () => {
  // The ids differ by the polynomial of CRC-32.
  const otherId = '411753e8455566778899aabbccddeeff'
  expect(logSeed(otherId)).toBe(logSeed(LOG_ID))
  expect(hashIn(otherId)).not.toBe(hashIn(LOG_ID))
})

it('uses that hash on JetStream, with a new seed for each table', () => {
  const hashing = vi.spyOn(HashedKey.prototype, 'setStored')
  onTestFinished(() => hashing.mockRestore())

  for (let i = 0; i < 2; i++) new KeyTable().add('account-1', 1, 1, 1)
  expect(new Set(hashing.mock.results.map(({ value }) => value.hash)).size).toBe(2)
})
