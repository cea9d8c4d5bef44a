import { pipeline } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { json } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { openInRole } from '../../helpers/shared/roles.js'
import { turns, until } from '../../helpers/waiting.js'

describe.runIf(CAN_SHARE)('the streams of one process', () => {
  it('share a window, in which each has a request that ends with the owner', async () => {
    const { share, silentOwner } = sharedFixture()
    const owner = await silentOwner()
    const wal = await share()
    const rows = Array(100).fill('x'.repeat(1 << 16))
    const senders = () => new Set(owner.appends.map(request => request.op === 'chunks' && request.stream)).size

    const failures: Promise<unknown>[] = []
    while (failures.length < 20) {
      failures.push(pipeline(rows, wal.writable()).catch(error => error.code))
      await until(() => senders() === failures.length)
    }
    await turns()
    // One window has 64 of these rows.
    expect(owner.chunks().length).toBeLessThan(64 * 4.5)

    await owner.crash()
    expect(new Set(await Promise.all(failures))).toEqual(new Set(['WAL_OUTCOME_UNKNOWN']))
  })

  it('keep their order through a handover with a full window', async () => {
    const { share, silentOwner } = sharedFixture()
    const owner = await silentOwner()
    const wal = await share()
    const rows = Array.from({ length: 1500 }, (_, i) => String(i).padEnd(2000))
    const piped = ['a', 'b', 'c'].map(key => pipeline(rows, wal.writable({ key })))
    await until(() => owner.chunks().length >= 1900)
    await Promise.all([owner.handOver(), ...piped])
    for (const key of ['a', 'b', 'c'])
      expect((await wal.replay({ key }).toArray()).map(({ data }) => data)).toEqual(rows)
  })
})

describe.runIf(CAN_SHARE)('a pipeline into a shared log whose disk is slow', () => {
  it.each(['serves', 'hands the log over'])('outlasts timeoutMs while the owner %s', async what => {
    const { wal, owned, first, setDisk } = await openInRole('a non-owner', { encoding: json() })
    // Only the ticks of the timeout are this long. The owner's own timers keep their pace.
    const { setTimer } = systemClock
    let ticks = 0
    const timers = vi.spyOn(systemClock, 'setTimer').mockImplementation((callback, ms, options) => {
      if (ms === 10_000) ticks++
      return setTimer(callback, ms === 10_000 ? 1 : ms, options)
    })
    onTestFinished(() => timers.mockRestore())

    setDisk('held')
    const piped = pipeline([1, 2, 3], wal.writable())
    await until(() => owned.lastIndex === 3)
    const closed = what === 'serves' ? undefined : first.close()
    await Promise.race([piped, until(() => ticks > 40)])
    timers.mockRestore()
    setDisk('ok')
    await Promise.all([piped, closed])
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([1, 2, 3])
  })
})
