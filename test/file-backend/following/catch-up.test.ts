import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text, type WalFollower, type WalOptions } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

const track = closeAfterEach()

async function pair(options: WalOptions) {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, options))
  // The follower's time stands still unless the test advances it.
  const time = { nowMs: 0, stepMs: 0 }
  const clock = { ...systemClock, monotonic: () => (time.nowMs += time.stepMs) }
  const followed = await follow('/log', { encoding: text(), fileSystem: fs, pollIntervalMs: 3_600_000 }, clock)
  const follower = track(followed.wal as unknown as WalFollower<string>)
  return { wal, follower, time }
}

describe.each(['binary', 'ndjson'] as const)('catchUp() on a log in %s', format => {
  it('sees every acknowledged append, producer sequence, rotation and truncation', async () => {
    const { wal, follower } = await pair({ format })
    for (let n = 1; n <= 20; n++) {
      // The second of two commits in a row is published only after a delay.
      await wal.append('first')
      await wal.append(`entry ${n}`)
      if (n % 2 === 0) await wal.appendBatch([], { producer: { id: 'p', sequence: n } })
      await follower.catchUp()
      expect(follower.getSync(wal.lastIndex).data).toBe(`entry ${n}`)
      expect(await follower.lastSequence('p')).toBe(await wal.lastSequence('p'))
      if (n % 7 === 0) await wal.rotate()
      if (n % 5 === 0) await wal.truncateAfter(wal.lastIndex - 2)
    }
  })

  it('waits for the fsync of entries that were acknowledged without one', async () => {
    const { wal, follower, time } = await pair({ format, sync: 'never' })
    await wal.append('a')
    await expect(follower.catchUp({ signal: AbortSignal.timeout(20) })).rejects.toThrow('timeout')
    time.stepMs = 1000
    await walError(follower.catchUp(), 'WAL_TIMEOUT')
    time.stepMs = 0
    await Promise.all([follower.catchUp(), wal.sync()])
    expect(follower.lastIndex).toBe(1)
  })
})

it('resolves on a writer, and rejects after close()', async () => {
  const { wal, follower } = await pair({})
  for (const log of [wal, follower]) {
    await log.catchUp()
    await log.close()
    await walError(log.catchUp(), 'WAL_CLOSED')
  }
})
