import { expect, it } from 'vitest'
import { abortWait, countRetained } from '../../helpers/garbage.js'
import { fill, shippedLog, unreachable } from '../../helpers/ship/fixture.js'

it('an aborted wait keeps nothing during an outage of the archive', async () => {
  const { fixture, wal, shipper } = await shippedLog()
  fixture.store.before = unreachable
  await fill(wal, 1)
  const reasons = [
    await abortWait(signal => shipper.waitForShipped(wal.lastIndex, { signal })),
    await abortWait(signal => shipper.waitForShipped(wal.lastIndex + 1, { signal })),
    await abortWait(signal => shipper.flush({ signal })),
    await abortWait(signal => shipper.flush({ signal })),
  ]
  expect(await countRetained(reasons)).toBe(0)
})
