import { expect, it } from 'vitest'
import { HashedKey } from '../../src/codec/metadata/key-table.js'

// The golden logs cannot show this, because their tables have an older magic and are rebuilt.
it('keeps the hash of stored key tables, which would otherwise miss their keys', () => {
  expect(new HashedKey('00112233445566778899aabbccddeeff').set('account-1').hash >>> 0).toBe(0x32c9104c)
})
