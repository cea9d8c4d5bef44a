import { cpSync, readFileSync, statSync, utimesSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { backupWal, verifyWal } from '../../src/extensions/admin/index.js'
import { followWal, json, snapshotStore } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { useCopyOf } from './copy.js'

/**
 * What release 0.5 (commit 745db124b) added to the format: the holds of snapshot stores and of followers' views, and the
 * count of erasures in a key table. write-holds.mjs shows what the logs contain. Every later release must read them, so
 * never regenerate them.
 */
const { pathOf, open } = useCopyOf('format-0.5-holds')

const HOUR_MS = 3_600_000
const BOUNDED = { maxBytes: 2 ** 30 }
const LISTED = { ...BOUNDED, holdForConsumers: ['total'] }

function setClock(hoursAfterWriting: number): void {
  const writtenAt = Number(readFileSync(pathOf('written-at.json'), 'utf8'))
  vi.useFakeTimers({ toFake: ['Date'], now: writtenAt + hoursAfterWriting * HOUR_MS, shouldAdvanceTime: true })
}

afterEach(() => vi.useRealTimers())

it.each(['store', 'unsaved', 'unlisted', 'listed', 'erased', 'before-erasure'])(
  'verifies the log %s of release 0.5',
  async name => {
    expect((await verifyWal(pathOf(name))).findings).toEqual([])
  },
)

describe('a snapshot store of release 0.5', () => {
  it('holds the entries after its snapshot, and loads that', async () => {
    await using wal = await open<number>('store', { retention: BOUNDED })
    expect(wal.consumers()).toMatchObject([{ name: 'snapshots/engine', checkpointIndex: 1 }])
    await wal.truncateBefore(4, { keepHeld: true })
    expect(wal.firstIndex).toBe(2)
    expect(await snapshotStore(pathOf('store/snapshots/engine')).load(wal)).toMatchObject({
      index: 1,
      state: { sum: 1 },
    })
  })

  it('holds every entry until its first save, and loads nothing', async () => {
    await using wal = await open<number>('unsaved', { retention: BOUNDED })
    await wal.truncateBefore(4, { keepHeld: true })
    expect(wal.firstIndex).toBe(1)

    const store = snapshotStore(pathOf('unsaved/snapshots/engine'))
    expect(await store.load(wal)).toBeUndefined()
    await store.save(wal, 2, { sum: 3 })
    await wal.truncateBefore(4, { keepHeld: true })
    expect(wal.firstIndex).toBe(3)
  })
})

describe("a follower's view of release 0.5", () => {
  const unlisted = { name: 'unlisted', retention: BOUNDED, hold: 'total.f9dac50b' }
  const listed = { name: 'listed', retention: LISTED, hold: 'total.b5176264' }

  it.each([
    { ...unlisted, hours: 0, firstIndex: 2 },
    { ...unlisted, hours: 2, firstIndex: 4 },
    { ...listed, hours: 2, firstIndex: 2 },
  ])(
    'that is $name holds from entry $firstIndex after $hours hours',
    async ({ name, retention, hours, firstIndex }) => {
      setClock(hours)
      await using wal = await open<number>(name, { retention })
      await wal.truncateBefore(4, { keepHeld: true })
      expect(wal.firstIndex).toBe(firstIndex)
    },
  )

  // The copy has another path than the original, so for the view, its directory has moved.
  it.each([unlisted, listed])(
    'that is $name continues from its snapshot, and leaves no former hold',
    async ({ name, retention, hold }) => {
      setClock(0)
      await using wal = await open<number>(name, { retention })
      const holds = () => wal.consumers().filter(({ holdKind }) => holdKind === 'follower-view')
      expect(holds()).toMatchObject([{ name: hold, checkpointIndex: 1 }])
      await wal.truncateBefore(2)

      {
        await using follower = await followWal(pathOf(name), { encoding: json<number>() })
        const directory = pathOf(`${name}-views`)
        const total = scanLog(follower, 'total', { directory, initial: () => 0, evolve: (sum, n) => sum + n })
        expect(await firstValueFrom(total)).toBe(6)
      }
      await expect.poll(holds).toMatchObject([{ name: expect.not.stringContaining(hold), checkpointIndex: 3 }])
    },
  )
})

describe('a key table that release 0.5 has written after an erasure', () => {
  const TABLE = '0000000000000001-0000000000000001.keys'

  async function lettersIn(name: string): Promise<string[][]> {
    await using wal = await open<string>(name)
    const lettersOf = async (key: string) => (await wal.replay({ key }).toArray()).map(({ data }) => data)
    return [await lettersOf('ann'), await lettersOf('bob')]
  }

  async function expectTableIsUsed(name: string): Promise<void> {
    const table = pathOf(name, TABLE)
    utimesSync(table, 0, 0)
    expect(await lettersIn(name)).toEqual([[], ['a letter from Bob']])
    expect(statSync(table).mtimeMs).toBe(0)
  }

  it('is used as it is', () => expectTableIsUsed('erased'))

  it('is also used in a backup, which rebuilds a table without a count', async () => {
    await backupWal(pathOf('erased'), pathOf('backup'))
    cpSync(pathOf('erased', TABLE), pathOf('backup', TABLE))
    await expectTableIsUsed('backup')
  })

  it('hides no key of an earlier backup that it is left in', async () => {
    cpSync(pathOf('erased', TABLE), pathOf('before-erasure', TABLE))
    expect(await lettersIn('before-erasure')).toEqual([['a letter from Ann'], ['a letter from Bob']])
  })
})
