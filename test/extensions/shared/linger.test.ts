import { expect, it, onTestFinished } from 'vitest'
import { resize } from '../../../src/common/tuning.js'
import type { Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { turns } from '../../helpers/waiting.js'

it.runIf(CAN_SHARE)("a tail in the owner's process ends the delay of the owner's write stream", async () => {
  // A tail that waited for this delay would hang.
  onTestFinished(resize({ lingerMs: 3_600_000 }))
  const owned = deferred<Wal<unknown>>()
  const shared = await sharedFixture().share({ onOwner: wal => owned.resolve(wal) })
  const owner = await owned.promise
  const sink = owner.writable()
  const tail = shared.tail({ from: 1 })[Symbol.asyncIterator]()
  for (const data of ['a', 'b', 'c']) {
    const next = tail.next()
    sink.write(data)
    expect((await next).value).toMatchObject({ data })
  }
  await tail.return?.()

  sink.write('may be due already')
  await owner.sync()
  sink.write('lingers')
  await turns(30)
  expect(owner.lastIndex - owner.committedIndex).toBe(1)
  sink.end()
})
