import { describe, expect, it, onTestFinished } from 'vitest'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { aggregates, snapshotStore } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

const STATE = Buffer.alloc(40_000)
const storeOn = (fileSystem: SimulatedFileSystem) =>
  snapshotStore('/snapshots', { fileSystem, logger: fakeLogger().logger })

/** The log has the entries 3 to 8, and snapshots at 2 and 6. Each entry is from another start. */
async function setup() {
  const fs = new SimulatedFileSystem()
  for (let n = 1; n <= 8; n++) {
    await using writer = await openLog(fs)
    await writer.append(`entry ${n}`)
  }
  const wal = await openLog(fs)
  onTestFinished(() => wal.close())
  const store = storeOn(fs)
  const older = await store.save(wal, 2, STATE)
  const newer = await store.save(wal, 6, STATE)
  await wal.truncateBefore(3)
  return { fs, wal, store, older, newer }
}

describe('disk space', () => {
  it.each(['write', 'sync', 'rename'])('is freed by a save() whose %s fails', async failing => {
    const { fs, wal, store } = await setup()
    const names = fs.listSync('/snapshots')
    fs.failNth(1, { filter: ({ kind, path }) => kind === failing && path.startsWith('/snapshots/') })
    await walError(store.save(wal, 8, STATE), 'WAL_IO')
    expect(fs.listSync('/snapshots')).toEqual(names)
  })

  it('is freed by a save() that fills the disk', async () => {
    const { fs, wal, store } = await setup()
    const { usedBytes } = fs
    fs.capacityBytes = usedBytes + STATE.length / 2
    await walError(store.save(wal, 8, STATE), 'WAL_NO_SPACE')
    expect(fs.usedBytes).toBe(usedBytes)
  })

  it('of a killed save() is taken by the next one that needs it', async () => {
    const { fs, wal, store, newer } = await setup()
    fs.place(`${newer.path}.tmp`, STATE)
    fs.capacityBytes = fs.usedBytes + STATE.length / 2
    await store.save(wal, 8, STATE)
    expect(await store.load(wal)).toMatchObject({ index: 8 })
  })

  it('of a killed save() is freed by prune() before it writes', async () => {
    const { fs, wal, newer } = await setup()
    fs.place(`${newer.path}.tmp`, STATE)
    const { usedBytes } = fs
    let peakBytes = 0
    fs.onOperation = () => (peakBytes = Math.max(peakBytes, fs.usedBytes))
    await storeOn(fs).prune(wal)
    expect(peakBytes).toBe(usedBytes)
  })

  it("is not taken from another store's running save()", async () => {
    const { fs, wal, store } = await setup()
    fs.slow = ({ kind }) => {
      if (kind !== 'rename') return undefined
      fs.slow = undefined
      return storeOn(fs)
        .save(wal, 7, 'inner')
        .then(() => undefined)
    }
    const outer = await store.save(wal, 8, 'outer')
    expect(await store.load(wal)).toMatchObject({ index: 8, state: 'outer' })
    fs.remove(outer.path)
    expect(await store.load(wal)).toMatchObject({ index: 7, state: 'inner' })
  })
})

describe.each([
  ['read', 'EIO'],
  ['open', 'EACCES'],
] as const)('if the %s of a snapshot gives %s', (failing, error) => {
  function fail(fs: SimulatedFileSystem, file: string): void {
    fs.failNth(1, { error, sticky: true, filter: ({ kind, path }) => kind === failing && path === file })
  }

  it('loads an older one, and prunes the file only once it is replaced', async () => {
    const { fs, wal, older, newer } = await setup()
    const store = storeOn(fs)
    fail(fs, newer.path)
    expect(await store.load(wal)).toMatchObject({ index: 2 })
    expect(await store.prune(wal, { keep: 1 })).toEqual({ deleted: [], retainFrom: 3 })
    await store.save(wal, 8, STATE)
    expect(await store.prune(wal, { keep: 1 })).toEqual({ deleted: [newer.path, older.path], retainFrom: 9 })
  })

  it('keeps it as the fallback, with its entries', async () => {
    const { fs, wal, store, older } = await setup()
    fail(fs, older.path)
    expect(await store.prune(wal)).toEqual({ deleted: [], retainFrom: 3 })
  })

  it('warns in prune(), which then frees nothing', async () => {
    const { fs, wal, newer } = await setup()
    const { logger, lines } = fakeLogger()
    fail(fs, newer.path)
    await snapshotStore('/snapshots', { fileSystem: fs, logger }).prune(wal, { keep: 1 })
    expect(lines).toMatchObject([{ level: 'warn', path: newer.path, reason: expect.stringContaining(error) }])
  })

  it('reports WAL_IO, and no loss, if no other one is usable', async () => {
    const { fs, wal, store, older, newer } = await setup()
    await wal.truncateBefore(7)
    for (const { path } of [newer, older]) {
      fail(fs, path)
      await walError(store.load(wal), 'WAL_IO')
    }
    fs.clearFaults()
    expect(await store.load(wal)).toMatchObject({ index: 6 })
  })
})

describe('after a repair', () => {
  async function damageAndRepair(
    { fs, wal }: Awaited<ReturnType<typeof setup>>,
    data: string,
    strategy: 'salvage' | 'truncate-at-damage',
  ) {
    const { path } = wal.segments().find(segment => fs.contents(segment.path).includes(data))!
    await wal.close()
    const bytes = fs.contents(path)
    bytes.write('?', bytes.indexOf(data))
    fs.place(path, bytes)
    const { output } = await repairWal(directory, { strategy, dryRun: false, fileSystem: fs })
    return openLog(fs, { directory: output! })
  }

  it.each(['entry 3', 'entry 4', 'entry 6', 'entry 7'])('keeps the snapshots if a salvage loses %s', async data => {
    const scene = await setup()
    const { store, older, newer } = scene
    await using repaired = await damageAndRepair(scene, data, 'salvage')
    expect(await store.load(repaired)).toMatchObject({ index: 6 })
    expect(await store.prune(repaired, { keep: 1 })).toEqual({ deleted: [older.path], retainFrom: 7 })
    await store.save(repaired, await repaired.append('new'), STATE)
    expect(await store.prune(repaired, { keep: 1 })).toEqual({ deleted: [newer.path], retainFrom: 10 })
  })

  it('refuses and keeps a snapshot of lost entries, even once their indexes are used again', async () => {
    const scene = await setup()
    const { fs, store, newer } = scene
    await using repaired = await damageAndRepair(scene, 'entry 5', 'truncate-at-damage')
    expect((await walError(store.load(repaired), 'WAL_MISMATCH')).message).toContain(newer.path)
    await repaired.appendBatch(['a', 'b', 'c'])
    await walError(store.load(repaired), 'WAL_MISMATCH')
    await walError(store.prune(repaired), 'WAL_MISMATCH')

    await fs.rename(newer.path, '/kept')
    expect(await store.load(repaired)).toMatchObject({ index: 2 })
  })

  it('loads the earlier state of a key that has lost its newest event, as the runbook warns', async () => {
    const scene = await setup()
    for (const event of ['placed', 'paid']) await scene.wal.append(event, { key: 'order' })
    await scene.wal.append('last')
    await using repaired = await damageAndRepair(scene, 'paid', 'salvage')
    const orders = aggregates(repaired, { initial: () => '', evolve: (_, event) => event })
    expect(await orders.load('order')).toEqual({ state: 'placed', version: 1 })
  })
})
