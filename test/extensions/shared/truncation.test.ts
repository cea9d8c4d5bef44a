import { expect, it } from 'vitest'
import { aggregates, type Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'

it.runIf(CAN_SHARE)("close() of a shared log waits for the truncation of its owner's event store", async () => {
  const owned = deferred<Wal<unknown>>()
  const shared = await sharedFixture().share({ onOwner: wal => owned.resolve(wal) })
  const owner = await owned.promise
  await aggregates(owner, { initial: () => 0, evolve: count => count + 1 }).update('old', () => ['opened'])
  await owner.deleteKey('old', 'closed')
  const liveIndex = await owner.append('opened', { key: 'new' })

  await Promise.all([owner.truncateBefore(liveIndex), shared.close()])
  expect(owner.firstIndex).toBe(liveIndex)
})
