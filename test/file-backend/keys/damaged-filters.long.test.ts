/* A merged filter is a cache. If it called a stored key absent, `uniqueBy` would store its record twice. */
import { pipeline } from 'node:stream/promises'
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { resize } from '../../../src/common/tuning.js'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { NEW_KEY_TABLE_NAME } from '../../../src/segments/model/name.js'
import { CACHE_DAMAGES, damageCaches } from '../../helpers/disks/cache-damage.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { EAGER_FILTERS } from '../../helpers/tuning.js'
import { turns } from '../../helpers/waiting.js'

/** They fall, because rising ids would need no filter. */
const idsOf = (prefix: string) => Array.from({ length: 18 }, (_, i) => `${prefix}-${99 - i}`)
const IDS = idsOf('id')
/** Those of the segments 2, 4, 6 and 8, which cover 2, 4, 2 and 8 segments. */
const FILTER_COUNT = 4

const open = (fs: SimulatedFileSystem) => openLog(fs, { rotation: { maxEntries: 2 }, reserveBytes: 0 })
const follow = (fileSystem: SimulatedFileSystem) => followWal(directory, { fileSystem, encoding: text() })
const record = (wal: Wal<string>, ids: string[]) => pipeline(ids, wal.writable({ uniqueBy: id => id }))

function filtersOf(fs: SimulatedFileSystem): Map<string, Buffer> {
  const names = fs.listSync(directory).filter(name => name.endsWith('.filter'))
  const paths = names.sort().map(name => `${directory}/${name}`)
  return new Map(paths.map(path => [path, Buffer.from(fs.contents(path))]))
}

/** Lookups of a new key start the merges. */
async function lookUpUntil(wal: Wal<string>, isDone: () => boolean): Promise<void> {
  while (!isDone()) {
    await wal.version('a')
    await turns(1)
  }
}

async function closedLog(ids = IDS): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem()
  await using wal = await open(fs)
  await record(wal, ids)
  await lookUpUntil(wal, () => filtersOf(fs).size === FILTER_COUNT)
  return fs
}

async function missedIds(wal: WalFollower<string>, ids = IDS): Promise<string[]> {
  const versions = await Promise.all(ids.map(id => wal.version(id)))
  return ids.filter((_, i) => versions[i] !== 1)
}

beforeEach(() => resize(EAGER_FILTERS))

describe('merged filter files', () => {
  it('never hide a key, whichever byte is corrupt', async () => {
    const fs = await closedLog()
    const [path, intact] = [...filtersOf(fs)][0]!
    // Each follower would merge the filter again. The end of the test restores this size too.
    resize({ probesPerMerge: Infinity })
    for (let offset = 0; offset < intact.length; offset++) {
      fs.place(path, intact.with(offset, ~intact[offset]!))
      await using follower = await follow(fs)
      expect(await missedIds(follower, IDS.slice(0, 4)), `byte ${offset}`).toEqual([])
    }
  })

  it.each(CACHE_DAMAGES)('let no record be stored twice, and are written again (%s)', async damage => {
    const fs = await closedLog()
    const intact = filtersOf(fs)
    damageCaches(fs, directory, '.filter', damage)
    expect(filtersOf(fs)).not.toEqual(intact)

    await using wal = await open(fs)
    await record(wal, IDS)
    expect(wal.lastIndex).toBe(IDS.length)
    await lookUpUntil(wal, () => [...intact].every(([path, bytes]) => filtersOf(fs).get(path)?.equals(bytes)))
    expect(await missedIds(wal)).toEqual([])
  })

  it('are ignored if they come from another log with the same segment names', async () => {
    const fs = await closedLog()
    const foreign = filtersOf(await closedLog(idsOf('other')))
    expect([...foreign.keys()]).toEqual([...filtersOf(fs).keys()])
    for (const [path, bytes] of foreign) fs.place(path, bytes)

    await using wal = await open(fs)
    expect(await missedIds(wal)).toEqual([])
  })

  it('hide none of the keys that follow a tail truncation, even if the old files return', async () => {
    const fs = await closedLog()
    const old = filtersOf(fs)
    const ids = [...IDS.slice(0, 7), ...idsOf('new')]
    {
      await using wal = await open(fs)
      await wal.truncateAfter(7)
      await record(wal, ids)
      expect(await missedIds(wal, ids)).toEqual([])
    }
    for (const [path, bytes] of old) fs.place(path, bytes)

    await using wal = await open(fs)
    expect(await missedIds(wal, ids)).toEqual([])
  })

  it('are not merged from a corrupt table', async () => {
    const fs = await closedLog()
    const name = fs.listSync(directory).find(name => name.endsWith('.keys'))!
    const table = Buffer.from(fs.contents(`${directory}/${name}`))
    table[table.lastIndexOf('id-')]! ^= 1
    fs.place(`${directory}/${name}`, table)
    damageCaches(fs, directory, '.filter', 'remove')

    await using wal = await open(fs)
    await lookUpUntil(wal, () => filtersOf(fs).size === FILTER_COUNT)
    expect(await missedIds(wal)).toEqual([])
  })

  it.each(['create', 'write', 'rename'])('cost only a warning if they cannot be stored (%s)', async failing => {
    const fs = await closedLog()
    damageCaches(fs, directory, '.filter', 'remove')
    const warn = vi.fn()
    {
      await using wal = await openLog(fs, { logger: { debug() {}, info() {}, warn, error() {} } })
      fs.failNth(1, { filter: ({ kind, path }) => kind === failing && path.endsWith(NEW_KEY_TABLE_NAME) })
      await lookUpUntil(wal, () => warn.mock.calls.length > 0)
      expect(warn.mock.calls[0]![0].path).toMatch(/\.filter$/)
      expect(await missedIds(wal)).toEqual([])
    }

    await using wal = await open(fs)
    expect(await missedIds(wal)).toEqual([])
  })

  it('hide no key if they cannot be read', async () => {
    const fs = await closedLog()
    fs.failNth(1, { sticky: true, filter: ({ kind, path }) => kind === 'read' && path.endsWith('.filter') })
    await using wal = await open(fs)
    expect(await missedIds(wal)).toEqual([])
  })
})
