import { describe, expect, it } from 'vitest'
import type { ShipOptions } from '../../../src/extensions/ship/index.js'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Wal } from '../../../src/index.js'
import { DAY_MS, expectSameLog, fill, readAll, shipEach, shippedLog } from '../../helpers/ship/fixture.js'
import type { MemoryStore } from '../../helpers/ship/memory-store.js'

const HOUR_MS = DAY_MS / 24
const SECRET = 'SECRET'
const refresh = { retention: { refreshMs: DAY_MS } }

/** Three segments, in each of which the last commit belongs to Ada. */
async function logWithSecrets(options?: ShipOptions) {
  const log = await shippedLog({}, { retentionGraceMs: 0, ...options })
  for (let i = 0; i < 3; i++) {
    if (i > 0) await log.wal.rotate()
    await log.wal.append(`public ${i}`, { key: 'bob' })
    await log.wal.append(`${SECRET} ${i}`, { key: 'ada' })
    await log.shipper.flush()
  }
  return log
}

async function eraseAda(wal: Wal<string>): Promise<void> {
  const upTo = await wal.deleteKey('ada', 'erased')
  expect(await wal.compact({ upTo })).toMatchObject({ compactedIndex: upTo })
}

const storeHasSecret = ({ objects }: MemoryStore) => [...objects.values()].some(bytes => bytes.includes(SECRET))

async function directoryHasSecret(fs: SimulatedFileSystem, directory: string): Promise<boolean> {
  for (const name of await fs.list(directory)) {
    const path = `${directory}/${name}`
    if ((await fs.stat(path))?.kind === 'file' && fs.contents(path).includes(SECRET)) return true
  }
  return false
}

describe('a shipper that was stopped during compact()', () => {
  it.each<[string, (wal: Wal<string>) => Promise<unknown>]>([
    ['erased', eraseAda],
    ['truncated and erased', wal => wal.truncateAfter(5).then(() => wal.compact())],
  ])('restarts although its last entry is %s', async (_, change) => {
    const { fixture, wal, shipper } = await logWithSecrets()
    await shipper.close()
    await change(wal)
    expect(fixture.fs.contents(wal.segments()[2]!.path).includes(SECRET)).toBe(false)
    await shipEach(wal, await fixture.ship(wal), 1)
    expect((await fixture.restore()).lastIndex).toBe(wal.lastIndex)
  })
})

describe('compact()', () => {
  it.each([
    [undefined, true],
    [{ maxAgeMs: DAY_MS }, true],
    [{ refreshMs: DAY_MS }, true],
    [{ maxAgeMs: DAY_MS, refreshMs: DAY_MS }, false],
  ])('reports whether a shipper with the retention %j keeps erased entries', async (retention, archiveKeepsErased) => {
    const { wal } = await shippedLog({}, { retention })
    expect(await wal.compact()).toMatchObject({ archiveKeepsErased })
  })

  it('applies a deletion as soon as it is shipped', async () => {
    const { wal, shipper } = await logWithSecrets({ retentionGraceMs: 5000 })
    const index = await wal.deleteKey('ada', 'erased')
    await shipper.flush()
    expect(await wal.compact()).toMatchObject({ compactedIndex: index, heldBy: [] })
  })
})

describe('erased entries', () => {
  it.each([
    { log: 'busy', refreshHours: 6, maxAgeHours: 8, restartHours: Infinity },
    { log: 'idle', refreshHours: 6, maxAgeHours: 8, restartHours: 5 },
    { log: 'idle', refreshHours: 8.5, maxAgeHours: 8, restartHours: 8.25 },
  ])('leave the archive by the deadline (%j)', async ({ log, refreshHours, maxAgeHours, restartHours }) => {
    const options = { retention: { refreshMs: refreshHours * HOUR_MS, maxAgeMs: maxAgeHours * HOUR_MS } }
    let { fixture, wal, shipper, store } = await logWithSecrets(options)
    await eraseAda(wal)
    for (let hours = 0.25; hours <= refreshHours + 1.25 * maxAgeHours + 1; hours += 0.25) {
      // The window keeps the states before the erasure restorable.
      if (hours <= maxAgeHours) expect(storeHasSecret(store)).toBe(true)
      fixture.clock.advance(HOUR_MS / 4)
      if (hours % restartHours === 0) {
        fixture.kill(shipper)
        shipper = await fixture.ship(wal, options)
      }
      await shipper.flush()
      await shipEach(wal, shipper, log === 'busy' ? 1 : 0)
    }
    expect(storeHasSecret(store)).toBe(false)
    await expectSameLog(await fixture.restored(), wal)
  })

  it('leave the directory of a promotion that a refresh overtakes', async () => {
    const { fixture, wal, shipper } = await logWithSecrets(refresh)
    const connection = fixture.connect()
    connection.before = async ({ kind }) => {
      if (kind !== 'put') return
      connection.before = undefined
      await eraseAda(wal)
      fixture.clock.advance(DAY_MS)
      await shipper.close()
    }
    const promoted = await fixture.promoted(connection)
    expect(await directoryHasSecret(fixture.fs, promoted.directory)).toBe(false)
    await expectSameLog(promoted, wal)
  })

  it.each(['restore', 'promotion'])('that a %s brings back are erased by the next compact()', async kind => {
    const { fixture, wal, shipper } = await logWithSecrets()
    await eraseAda(wal)
    await fill(wal, 1)
    await shipper.flush()
    const copy = await fixture.restored({ promote: kind === 'promotion' })
    expect(await copy.replay({ key: 'ada' }).toArray()).toEqual([])
    expect(await directoryHasSecret(fixture.fs, copy.directory)).toBe(true)
    expect(await copy.compact()).toMatchObject({ erasedEntries: 3 })
    expect(await directoryHasSecret(fixture.fs, copy.directory)).toBe(false)
    await expectSameLog(copy, wal)
  })

  it('stay erased in a restore that ends before their deletion, but not in one of an earlier time', async () => {
    const { fixture, wal, shipper } = await logWithSecrets(refresh)
    const at = await fixture.timestamp()
    await eraseAda(wal)
    fixture.clock.advance(DAY_MS)
    await shipper.close()
    const byIndex = await fixture.restored({ index: 4 })
    expect((await readAll(byIndex)).map(({ data }) => data)).toEqual(['public 0', 'public 1'])
    expect((await byIndex.verify()).findings).toEqual([])
    expect(await readAll(await fixture.restored({ at }))).toHaveLength(6)
  })
})
