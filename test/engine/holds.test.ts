import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { HoldKind } from '../../src/common/hold-kind.js'
import { fixedHold, Holds } from '../../src/engine/holds.js'
import { systemClock } from '../../src/util/clock.js'

describe('waitForRunning()', () => {
  it.each<[HoldKind[], number]>([
    [['consumer'], 1000],
    [['separate-shipper'], 3000],
    [['separate-shipper', 'consumer'], 1000],
  ])('gives up on %j once the clock shows %i ms', async (kinds, patienceMs) => {
    let now = 0
    const monotonic = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
    onTestFinished(() => monotonic.mockRestore())
    async function refresh(): Promise<void> {
      now += 500
    }
    const behind = kinds.map(kind => ({ ...fixedHold('reader', kind, 1), isRemote: true }))
    const holds = new Holds({ log: { firstIndex: 1 }, stored: { list: () => behind, refresh } })

    await holds.waitForRunning(() => behind)
    expect(now).toBe(patienceMs)
  })
})
