import { expect, it } from 'vitest'
import { WalError } from '../../../src/common/errors.js'
import { StoredRecord } from '../../../src/consumers/state/stored-record.js'
import { at, storeAt } from '../../helpers/consumers/checkpoint-parts.js'

const options = { takeOver: false, isSeek: false, prepare: async () => undefined }

function load(store = storeAt(4), logId = 'log') {
  const stored = new StoredRecord(store, 'view', logId)
  stored.load()
  return stored
}

it('trusts a record that was read from a file only after sync()', async () => {
  const stored = load()
  expect(stored.needsSync).toBe(true)
  await stored.sync()
  expect([stored.position, stored.needsSync]).toEqual([at(4), false])
})

it('trusts a record that was read from a shared store', () => {
  expect(load(storeAt(4, { reload: async () => undefined })).needsSync).toBe(false)
})

it.each([
  ['WAL_IO', at(2)],
  ['WAL_NO_SPACE', undefined],
] as const)('knows whether writes that have failed with %s may have taken effect', async (code, unconfirmed) => {
  const stored = load(storeAt(4, { store: () => Promise.reject(new WalError(code, 'failed')) }))
  for (const index of [2, 6]) await expect(stored.write({ position: at(index) }, options)).rejects.toThrow('failed')
  expect([stored.position, stored.unconfirmed]).toEqual([at(4), unconfirmed])
})

it('has an error for the record of another log, until a write replaces it', async () => {
  const stored = load(storeAt(4), 'other')
  expect([stored.position, stored.error]).toEqual([undefined, expect.any(WalError)])
  await stored.write({ position: at(1) }, options)
  expect([stored.position, stored.error]).toEqual([at(1), undefined])
})
