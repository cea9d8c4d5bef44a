import { expect, it } from 'vitest'
import { readEntry, readRows, searchEntries } from '../../../src/extensions/inspector/entries.js'
import { openLog } from '../../helpers/open-log.js'

it('lists entries without the erased ones, and tells those apart from missing ones', async () => {
  await using wal = await openLog()
  await wal.append('SECRET', { key: 'gone' })
  await wal.deleteKey('gone', 'tombstone')
  await wal.compact()
  const all = { from: 1, to: 10, limit: 10, filter: '', search: '', key: '' }
  expect(await searchEntries(wal, all)).toMatchObject({ entries: [{ index: 2 }], next: 3 })
  const [erased, , missing] = await readRows(wal, [1, 2, 3])
  expect([JSON.stringify(erased).includes('erased'), JSON.stringify(missing).includes('erased')]).toEqual([true, false])
  await expect(readEntry(wal, 1)).rejects.toMatchObject({ code: 'WAL_ERASED' })
})
