import { expect, vi } from 'vitest'
import { BaseCursor } from '../../../src/engine/reading/base-cursor.js'
import type { AppendableWal, ReadableWal } from '../../../src/index.js'
import { range } from '../log-fixture.js'

const [TAILS, COMMITS] = [50, 20]

/** Opens a tail for each of many key prefixes, and checks that a commit runs only few of their cursors. */
export async function expectSelectiveWakeUps<T>(
  writer: Pick<AppendableWal<T, string>, 'append' | 'appendEntries'>,
  reader: Pick<ReadableWal<T>, 'tail'>,
): Promise<void> {
  const tenants = range(1, TAILS)
  const tails = tenants.map(tenant => reader.tail({ keyPrefix: `${tenant}/` }))

  // A tail that has returned an entry is open and has caught up.
  await writer.appendEntries(tenants.map(tenant => ({ data: 'first', key: `${tenant}/orders` })))
  await Promise.all(tails.map(tail => tail.next()))

  const run = vi.spyOn(BaseCursor.prototype, 'run')
  try {
    const reads = tails.map(tail => tail.next())
    for (const tenant of range(1, COMMITS)) {
      const key = `${tenant}/orders`
      await writer.append('second', { key })
      expect((await reads[tenant - 1]!).value).toMatchObject({ key, data: 'second' })
    }
    // Each tail runs a few times before it sleeps. One that never sleeps runs at least twice for every commit.
    expect(run.mock.calls.length).toBeLessThan(TAILS * COMMITS)
  } finally {
    run.mockRestore()
    await Promise.all(tails.map(tail => tail.return?.()))
  }
}
