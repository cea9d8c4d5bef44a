import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import type { EntryOptions } from '../../src/common/types/entries.js'
import { collectEntries, type FixtureFactory } from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'

/** `deletes` is stored as `firstVersion`, and has its own suite. */
type Field = Exclude<keyof EntryOptions, 'deletes'>

/** Two values of each field. A new field does not compile until it is listed here. */
const VALUES: { [Name in Field]: [EntryOptions[Name], EntryOptions[Name]] } = {
  term: [3, 4],
  timestamp: [1000, 2000],
  key: ['a', 'b'],
  headers: [{ a: '1' }, { a: '2' }],
}

export function entryFieldsSuite(createFixture: FixtureFactory): void {
  describe('each entry field', () => {
    test.each(Object.entries(VALUES))('%s survives a replay and a resumed import', async (name, [value, other]) => {
      const fixture = createFixture()
      let wal = await fixture.open()
      const importWith = (value: unknown) =>
        pipeline(Readable.from([{ data: 'x', [name]: value }]), wal.writable({ input: 'entry', producer: { id: 'p' } }))
      await importWith(value)
      await wal.append('y', { [name]: other })
      await wal.close()

      wal = await fixture.open()
      await importWith(value)
      await walError(importWith(other), 'WAL_MISMATCH')
      expect(await collectEntries(wal.replay())).toMatchObject([{ [name]: value }, { [name]: other }])
    })

    test('has the same place in the plain objects of replay(), get() and a consumer', async () => {
      const wal = await createFixture().open()
      await wal.append('plain')
      await wal.append('keyed', { key: 'a' })
      const transaction = wal.transaction()
      transaction.append('full', { key: 'a', headers: { a: '1' } })
      await transaction.commit()

      const consumed: object[] = []
      const running = wal.consumer('reader').run(entries => void consumed.push(...entries))
      await wal.waitForProcessed('reader', 3)
      const replayed = await collectEntries(wal.replay())
      const fetched = await Promise.all(replayed.map(({ index }) => wal.get(index)))
      await wal.close()
      await running

      const always = ['index', 'term', 'timestamp', 'data', 'checksum']
      const expected = [
        always,
        [...always, 'key', 'version'],
        [...always, 'transactionId', 'key', 'version', 'headers'],
      ]
      for (const entries of [replayed, fetched, consumed]) {
        expect(entries.map(entry => Object.keys(entry!))).toEqual(expected)
        for (const entry of entries) expect(Object.getPrototypeOf(entry)).toBe(Object.prototype)
      }
    })
  })
}
