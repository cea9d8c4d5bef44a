import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { pruneArchive, type ShipOptions } from '../../../src/extensions/ship/index.js'
import { health } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { DAY_MS, fill, shipEach, shippedLog } from '../../helpers/ship/fixture.js'

const YEAR_MS = 365 * DAY_MS
const retention = { maxAgeMs: 30 * DAY_MS }
const AMBIGUOUS = { code: 'WAL_NOT_FOUND', message: expect.stringContaining('clock') }

/** Three days of history that only the archive has. Restores run on the correct clock, and shippers may not. */
async function archiveWithHistory(options: ShipOptions = { retention }) {
  const log = await shippedLog({}, options)
  const { fixture, wal } = log
  let { shipper } = log
  let error = 0
  const now = vi.spyOn(systemClock, 'now').mockImplementation(() => fixture.clock.now() - error)
  onTestFinished(() => now.mockRestore())
  const setClockError = (ms: number) => {
    fixture.clock.set(ms - error)
    error = ms
  }
  const restart = async (clockErrorMs: number) => {
    await shipper.close()
    setClockError(clockErrorMs)
    shipper = await fixture.ship(wal, options)
  }
  /** Replaces the log's entries a day later. Returns the correct time and the last index. */
  const nextDay = async () => {
    fixture.clock.advance(DAY_MS)
    await wal.reset(wal.lastIndex + 1)
    await shipEach(wal, shipper, 2)
    return { at: (await fixture.timestamp()) - error, lastIndex: wal.lastIndex }
  }
  const restore = ({ at }: { at: number }) =>
    fixture.restore({ at }).then(
      ({ lastIndex }) => ({ at, lastIndex }),
      error => error,
    )
  const history = [await nextDay(), await nextDay(), await nextDay()] as const
  return { ...log, flush: () => shipper.flush(), setClockError, restart, nextDay, restore, history }
}

describe('a shipper whose clock is ahead', () => {
  it.each([
    ['one start, 29 days', [29 * DAY_MS]],
    ['one start, a year', [YEAR_MS]],
    ['three starts, a year', [YEAR_MS, YEAR_MS, YEAR_MS]],
  ])('prunes nothing in the window (%s)', async (_, errors) => {
    const { restart, nextDay, restore, history } = await archiveWithHistory()
    for (const error of errors) await restart(error).then(nextDay)
    await restart(0)
    for (const state of history.slice(0, 2)) expect(await restore(state)).toEqual(state)
  })

  it('prunes nothing in the window if it restarts after the step', async () => {
    const { setClockError, restart, nextDay, restore, history } = await archiveWithHistory()
    setClockError(YEAR_MS)
    await nextDay()
    await restart(YEAR_MS).then(nextDay)
    expect(await restore(history[0])).toEqual(history[0])
  })

  it('leaves no trace if the clock is corrected before the next upload', async () => {
    const { wal, flush, setClockError, nextDay, restore } = await archiveWithHistory()
    setClockError(YEAR_MS)
    await flush()
    await fill(wal, 1)
    setClockError(0)
    const state = await nextDay()
    expect([await restore(state), health(wal).ok]).toEqual([state, true])
  })

  it('makes a restore to the time that it ran fail, before and after the recorded times have passed', async () => {
    const { fixture, restart, nextDay, restore } = await archiveWithHistory({})
    await restart(YEAR_MS)
    const state = await nextDay()
    expect(await restore(state)).toMatchObject(AMBIGUOUS)
    await restart(0)
    expect(await restore(state)).toMatchObject(AMBIGUOUS)
    fixture.clock.advance(2 * YEAR_MS)
    expect(await restore(state)).toMatchObject(AMBIGUOUS)
  })

  it('fails health() of later shippers, but does not hide their states', async () => {
    const { fixture, wal, restart, nextDay, restore } = await archiveWithHistory()
    await restart(YEAR_MS)
    await restart(0)
    const states = [await nextDay()]
    await restart(0)
    states.push(await nextDay(), await nextDay())
    expect(health(wal)).toMatchObject({ ok: false, reasons: [expect.stringContaining('in the future')] })
    for (const state of states) expect(await restore(state)).toEqual(state)
    fixture.clock.advance(YEAR_MS)
    expect(health(wal).ok).toBe(true)
  })
})

describe('several wrong clocks', () => {
  it('never make a restore return the state of another time', async () => {
    const { fixture, restart, nextDay, restore, history } = await archiveWithHistory({})
    const states = [...history]
    const errors = [YEAR_MS, -fixture.clock.now(), 0, 0, 2 * YEAR_MS, 0, 0]
    // More setbacks than a restore point lists.
    for (let i = 0; i < 17; i++) errors.push((3 + i) * YEAR_MS, 0)
    for (const [i, error] of errors.entries()) {
      states.push(await restart(error).then(nextDay))
      if (i > 6 && i < errors.length - 1) continue
      for (const state of states) {
        const result = await restore(state)
        expect(result).toMatchObject(result instanceof Error ? AMBIGUOUS : state)
      }
    }
  })
})

describe('a shipper whose clock is behind', () => {
  it('leaves the earlier history restorable if it reads 1970', async () => {
    const { fixture, wal, restart, nextDay, restore, history } = await archiveWithHistory()
    await restart(-fixture.clock.now())
    const during = await nextDay()
    expect(health(wal).ok).toBe(false)
    await restart(0)
    const after = await nextDay()
    for (const state of [history[0], history[1], after]) expect(await restore(state)).toEqual(state)
    expect(await restore(during)).toMatchObject(AMBIGUOUS)
  })

  it('fails a restore to a time that occurred twice, and names times that select each state', async () => {
    const { restart, nextDay, restore, history } = await archiveWithHistory()
    await restart(-1.5 * DAY_MS)
    const during = await nextDay()
    await restart(0)
    const error = await restore({ at: history[1].at + 0.75 * DAY_MS })
    expect(error).toMatchObject(AMBIGUOUS)
    const [, earlier, first, last] = error.message.match(/\d{4}-\S+Z/g).map(Date.parse)
    const found = [earlier, first, last - 1, last].map(at => restore({ at }).then(({ lastIndex }) => lastIndex))
    expect(await Promise.all(found)).toEqual([4, 6, during.lastIndex - 1, during.lastIndex])
  })

  it('tolerates a few seconds of skew', async () => {
    const { wal, restart, nextDay, restore } = await archiveWithHistory()
    await restart(-5000)
    expect(health(wal).ok).toBe(true)
    const state = await nextDay()
    expect(await restore(state)).toEqual(state)
  })
})

describe('after a long shutdown', () => {
  it.each(['the shipper has run for maxAgeMs', 'pruneArchive() is called'])('history is pruned once %s', async when => {
    const { fixture, store, shipper, restart, nextDay, restore, history } = await archiveWithHistory()
    await shipper.close()
    fixture.clock.advance(YEAR_MS)
    await restart(0).then(nextDay)
    expect(await restore(history[0])).toEqual(history[0])
    if (when === 'pruneArchive() is called') await pruneArchive(store, retention)
    else for (let day = 0; day < 30; day++) await nextDay()
    expect(await restore(history[0])).toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it.each([10, 40])('a shipper that runs briefly every %i days still prunes', async days => {
    const { fixture, wal, shipper, restore, history } = await archiveWithHistory()
    await shipper.close()
    for (let run = 0; run < 5; run++) {
      fixture.clock.advance(days * DAY_MS)
      await wal.reset(wal.lastIndex + 1)
      await (await fixture.ship(wal, { retention })).close()
    }
    expect(await restore(history[0])).toMatchObject({ code: 'WAL_TRUNCATED' })
  })
})
