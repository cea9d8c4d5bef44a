import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { text, type Wal } from '../../src/index.js'
import { systemClock } from '../../src/util/clock.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { walError } from '../helpers/waiting.js'

const keyAt = (n: number) => `key-${String(n).padStart(5, '0')}`

/** The keys are the even numbers below `2 * count`. */
async function open(count: number) {
  const wal = await openMemoryWal({ encoding: text() })
  onTestFinished(() => wal.close())
  await wal.appendEntries(Array.from({ length: count }, (_, i) => ({ data: '', key: keyAt(2 * i) })))
  return { wal, scans: vi.spyOn(internalsOf(wal)!.log.keyIndex, 'keys') }
}

async function pageThrough(wal: Wal<string>, limit: number, betweenPages?: () => Promise<unknown>): Promise<string[]> {
  const keys: string[] = []
  for (;;) {
    const page = await wal.keys({ after: keys.at(-1), limit }).toArray()
    keys.push(...page)
    if (page.length < limit) return keys
    await betweenPages?.()
  }
}

describe('paging through keys()', () => {
  test('scans the index a few times, also beside appends and another caller', async () => {
    const { wal, scans } = await open(3000)
    const all = await wal.keys().toArray()
    scans.mockClear()
    const append = () => wal.append('', { key: keyAt(4000) })
    expect(await Promise.all([pageThrough(wal, 10, append), pageThrough(wal, 25)])).toEqual([all, all])
    expect(scans.mock.calls.length).toBeLessThanOrEqual(10)
  })

  const changes: Record<string, (wal: Wal<string>) => Promise<unknown>> = {
    'a new key': wal => wal.append('', { key: keyAt(23) }),
    'a new last key': wal => wal.append('', { key: keyAt(9999) }),
    'a key without the prefix': wal => wal.append('', { key: 'other' }),
    'a deletion': wal => wal.deleteKey(keyAt(24), ''),
    'a key that is deleted and used again': async wal => {
      await wal.deleteKey(keyAt(24), '')
      await wal.append('', { key: keyAt(24) })
      await wal.compact()
    },
    'a deletion of earlier entries only': wal => wal.append('', { key: keyAt(24), deletes: 'earlier' }),
    'a head truncation': wal => wal.truncateBefore(14),
    'a tail truncation whose indexes are reused': async wal => {
      const { lastIndex } = wal
      await wal.truncateAfter(12)
      await wal.appendBatch(Array(lastIndex - 12).fill(''), { key: keyAt(25) })
    },
  }

  describe.each([20, 1000])('of %i keys', count => {
    test.each(Object.entries(changes))('sees %s between two pages', async (_, change) => {
      const { wal } = await open(count)
      const page = (after: string) => wal.keys({ keyPrefix: 'key-', after, limit: 10 }).toArray()
      expect((await page(keyAt(0))).at(-1)).toBe(keyAt(20))
      await change(wal)
      const expected = await wal.keys({ keyPrefix: 'key-', after: keyAt(20) }).toArray()
      expect(await page(keyAt(20))).toEqual(expected.slice(0, 10))
    })
  })

  test.each([
    ['many new keys', Array.from({ length: 5000 }, (_, i) => ({ data: '', key: `${keyAt(21)}-${i}` }))],
    ['large entries', Array(6).fill({ data: 'x'.repeat(1 << 20) })],
  ])('scans again after %s, which would take longer to apply', async (_, entries) => {
    const { wal, scans } = await open(100)
    await wal.keys({ after: keyAt(0), limit: 10 }).toArray()
    await wal.appendEntries(entries)
    const page = await wal.keys({ after: keyAt(20), limit: 10 }).toArray()
    expect(scans).toHaveBeenCalledTimes(2)
    expect(page).toEqual((await wal.keys({ after: keyAt(20) }).toArray()).slice(0, 10))
  })

  test('does not answer from the read-ahead of another prefix, or of a later start', async () => {
    const { wal } = await open(100)
    await wal.keys({ keyPrefix: 'key-001', after: keyAt(110), limit: 2 }).toArray()
    expect(await wal.keys({ keyPrefix: 'key-001', after: '', limit: 1 }).toArray()).toEqual([keyAt(100)])
    expect(await wal.keys({ keyPrefix: 'key-000', after: keyAt(110), limit: 1 }).toArray()).toEqual([])
  })

  test('frees its read-ahead when it is idle, and fails once the log is closed', async () => {
    const { wal, scans } = await open(100)
    const clock = new ManualClock()
    using _ = vi.spyOn(systemClock, 'setTimer').mockImplementation((callback, ms) => clock.setTimer(callback, ms))
    const page = () => wal.keys({ after: keyAt(0), limit: 2 }).toArray()
    await page()
    await page()
    expect(scans).toHaveBeenCalledTimes(1)
    clock.advance(10_000)
    await page()
    expect(scans).toHaveBeenCalledTimes(2)
    await wal.close()
    await walError(page(), 'WAL_CLOSED')
  })
})
