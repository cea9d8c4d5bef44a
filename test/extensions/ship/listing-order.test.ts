// Some stores, such as the directory buckets of S3, list in no particular order.
import { expect, it, vi } from 'vitest'
import { expectSameLog, shipEach, shippedLog } from '../../helpers/ship/fixture.js'

it('restores everything from an unsorted listing that misses both a compacted object and its sources', async () => {
  const { fixture, wal, store, shipper } = await shippedLog()
  await shipEach(wal, shipper, 50)
  await shipper.close()
  const compacted = store.names.filter(name => name.includes('-'))
  expect(compacted.length).toBeGreaterThan(0)

  const reader = fixture.connect()
  vi.spyOn(reader, 'list').mockImplementation(async prefix =>
    (await store.list(prefix)).filter(({ name }) => !compacted.includes(name)).reverse(),
  )
  await expectSameLog(await fixture.restored({}, reader), wal)
})
