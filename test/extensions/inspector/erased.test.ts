import { expect, it } from 'vitest'
import { readEntry, readRows, searchEntries } from '../../../src/extensions/inspector/entries.js'
import { readStandings } from '../../../src/extensions/inspector/versions.js'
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

it('marks an entry as deleted even if it has deleted earlier versions itself', async () => {
  await using wal = await openLog()
  for (const deletes of [undefined, 'earlier', 'earlier', 'key', undefined] as const)
    await wal.append('state', { key: 'cart', deletes })
  const deleted = (await readStandings(wal, [1, 2, 3, 4, 5])).filter(({ isDeleted }) => isDeleted)
  expect(deleted.map(({ index }) => index)).toEqual([1, 2, 3])
})
