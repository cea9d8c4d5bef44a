import { describe, expect, it } from 'vitest'
import type { Entry } from '../../../src/common/types/entries.js'
import { eventually, openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { range } from '../../helpers/log-fixture.js'

const nats = oneServer()
const [COMMITS, KEYS, ENTRY_BYTES] = [80, 60, 1000]
const LOG_BYTES = COMMITS * KEYS * ENTRY_BYTES

describe('a consumer on a follower whose cache is smaller than the backlog', () => {
  it('downloads no more for a backlog of many keys than for one', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    const commit = range(1, KEYS).map(key => ({ key: String(key), data: 'x'.repeat(ENTRY_BYTES) }))
    for (let i = 0; i < COMMITS; i++) await wal.appendEntries(commit)
    const follower = await openFollower(nats.nc, name, { readCacheBytes: 1 << 20 })
    const downloaded = () => nats.nc.stats().inBytes / LOG_BYTES

    const consumer = follower.consumer('sender')
    let isDown = true
    let sent = 0
    const send = ([entry]: readonly Entry<unknown>[]) => {
      if (isDown && entry!.key !== String(KEYS)) throw new Error('HTTP 503')
      sent++
    }
    const atStart = downloaded()
    const options = { concurrency: 8, onError: () => ({ retryAfterMs: 3_600_000 }) }
    const running = consumer.run(send, options)
    await eventually(() => sent === COMMITS)
    await Promise.all([consumer.stop(), running])
    const afterOutage = downloaded()
    expect(afterOutage - atStart).toBeLessThan(2)

    // The next run scans the log for the entries of those keys, and then reads them.
    isDown = false
    await Promise.race([consumer.run(send, options), consumer.waitForCaughtUp()])
    expect([sent, downloaded() - afterOutage < 3.5]).toEqual([COMMITS * KEYS, true])
  })
})
