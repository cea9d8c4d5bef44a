import { expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { type History, Reading } from './reading.js'

const KEYS = ['rare', 'a', 'a']
const history: History<string> = {
  nextSerial: Infinity,
  entries: () =>
    KEYS.map((key, i) => ({ serial: i, index: i + 1, key, timestamp: 0, mayBeErased: false, mayBeHidden: false })),
  serialOf: ({ index }) => index - 1,
  keptIndex: () => Infinity,
}
const plan = (keyPrefix: string) => ({ way: 'iterator', request: { live: false, from: 'start', keyPrefix } }) as const

it('accepts an empty replay that passed its only match before the log moved past its end', async () => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs)
  for (const key of KEYS) await wal.append('x', { key })
  await using follower = await followWal(directory, { fileSystem: fs, encoding: text() })
  const ready = deferred<void>()
  const reading = new Reading(follower, follower, plan('rare'), history, { ready: ready.promise })
  await wal.truncateBefore(2)
  await follower.catchUp()

  const open = fs.open.bind(fs)
  const spy = vi.spyOn(fs, 'open').mockImplementation(async (path, ...rest) => {
    if (/\d{5}/.test(path)) {
      spy.mockRestore()
      await wal.truncateBefore((await wal.append('x')) + 1)
      await follower.catchUp()
    }
    return open(path, ...rest)
  })
  ready.resolve()
  await reading.ended
  expect([follower.firstIndex, reading.error, reading.fault()]).toEqual([5, undefined, undefined])
})

it.each([
  { keyPrefix: 'rare', firstIndexes: [5] },
  { keyPrefix: 'a', firstIndexes: [2, 3, 4, 5] },
])(
  'reports an empty replay of $keyPrefix after truncations before $firstIndexes',
  async ({ keyPrefix, firstIndexes }) => {
    await using wal = await openLog(new SimulatedFileSystem())
    for (const key of KEYS) await wal.append('x', { key })
    vi.spyOn(wal, 'replay').mockReturnValue([] as never)
    const ready = deferred<void>()
    const reading = new Reading(wal, wal, plan(keyPrefix), history, { ready: ready.promise })
    await wal.append('x')
    for (const index of firstIndexes) await wal.truncateBefore(index)
    ready.resolve()
    await reading.ended
    expect(reading.fault()?.kind).toBe('empty-replay')
  },
)
