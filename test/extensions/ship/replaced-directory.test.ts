import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { MAX_EPOCHS } from '../../../src/codec/metadata/manifest.js'
import { verifyArchive } from '../../../src/extensions/ship/index.js'
import { LocalLog } from '../../../src/extensions/ship/shipping/local-log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Wal } from '../../../src/index.js'
import { emptyEnd } from '../../../src/segments/model/segment.js'
import { fill, readAll, shipEach, shippedLog } from '../../helpers/ship/fixture.js'
import { walError } from '../../helpers/waiting.js'

/**
 * Ships three entries, takes a disk snapshot, and ships three more. `replace()` puts the snapshot's files at the log's
 * path. The shipper's own log stays open and idle, like a follower that has not polled yet.
 */
async function shippedPastSnapshot({ format = 'binary' as 'binary' | 'ndjson', rotates = false } = {}) {
  const log = await shippedLog({ format })
  const { fixture, wal, shipper } = log
  const { fs } = fixture
  const { directory } = wal
  await shipEach(wal, shipper, 3)
  if (rotates) await wal.rotate()
  const snapshot = fs.killImage({ seed: 0 })
  await shipEach(wal, shipper, 3)
  const entries = await readAll(wal)

  async function replace(use?: (copy: Wal<string>) => Promise<unknown>) {
    if (use !== undefined) {
      await using copy = await fixture.open({ directory }, snapshot)
      await use(copy)
    }
    await fs.rename(directory, '/aside')
    await fs.createDirectory(directory)
    for (const name of await snapshot.list(directory))
      if (name !== 'consumers') fs.place(`${directory}/${name}`, snapshot.contents(`${directory}/${name}`))
    onTestFinished(async () => {
      await fs.rename(directory, '/copy')
      await fs.rename('/aside', directory)
    })
  }
  return { ...log, snapshot, entries, replace }
}

describe.each([false, true])('a disk snapshot from the current epoch (empty segment: %s)', rotates => {
  const uses = {
    'is unchanged': undefined,
    'is appended to': (copy: Wal<string>) => fill(copy, 9),
    'deletes its old segments': async (copy: Wal<string>) => {
      await fill(copy, 9)
      await copy.rotate()
      await copy.truncateBefore(copy.lastIndex + 1, { keepHeld: false })
    },
  }

  it.each(Object.entries(uses))('stops a running shipper if it %s', async (_, use) => {
    const { fixture, shipper, entries, replace } = await shippedPastSnapshot({ rotates })
    await replace(use)
    await expect(fixture.drive(shipper.flush())).rejects.toThrow('was replaced by another copy')
    expect(await readAll(await fixture.restored())).toEqual(entries)
  })

  it.each(Object.entries(uses))('is refused by a new shipper if it %s', async (_, use) => {
    const { fixture, wal, snapshot } = await shippedPastSnapshot({ rotates })
    const copy = await fixture.open({ directory: wal.directory }, snapshot)
    await use?.(copy)
    await walError(fixture.ship(copy), 'WAL_FENCED')
  })
})

it('refuses a disk snapshot however often the refusal crashes the service', async () => {
  const { fixture, wal, snapshot } = await shippedPastSnapshot({ rotates: true })
  let disk = snapshot
  for (let restart = 0; restart < MAX_EPOCHS + 2; restart++) {
    await walError(fixture.ship(await fixture.open({ directory: wal.directory }, disk)), 'WAL_FENCED')
    disk = disk.killImage({ seed: 0 })
  }
})

it('accepts a log that truncated shipped segments and then crashed', async () => {
  const { fixture, wal } = await shippedPastSnapshot({ rotates: true })
  await wal.truncateAfter(2)
  await fixture.ship(await fixture.open({ directory: wal.directory }, fixture.fs.crashImage({ seed: 0 })))
  expect(await fixture.restore()).toMatchObject({ lastIndex: 2 })
})

it('stops a running shipper if a backup replaces the log, even a complete one', async () => {
  const { fixture, wal, shipper } = await shippedLog()
  const { fs } = fixture
  await shipEach(wal, shipper, 3)
  await wal.backup('/backup')
  await fs.rename(wal.directory, '/aside')
  await fs.rename('/backup', wal.directory)
  await walError(shipper.flush(), 'WAL_FENCED')
  await fs.rename(wal.directory, '/backup')
  await fs.rename('/aside', wal.directory)
})

describe.each(['binary', 'ndjson'] as const)('an archive that mixes two copies of a log (%s)', format => {
  it.each([20, 100])('fails a full verification, a restore and a promotion (entries of %d bytes)', async bytes => {
    const { fixture, wal: first, shipper, store } = await shippedLog({ format })
    const { directory } = first
    await shipEach(first, shipper, 1)
    await shipper.close()
    await first.close()
    const copy = await fixture.open({ directory }, fixture.fs.killImage({ seed: 0 }))
    const original = await fixture.open({ directory })
    await shipEach(original, await fixture.ship(original), 5)
    const at = await fixture.timestamp()

    // A shipper that does not notice the copy links its new segment to the original's bytes.
    onTestFinished(() => void vi.restoreAllMocks())
    vi.spyOn(LocalLog.prototype, 'continues').mockResolvedValue(true)
    vi.spyOn(LocalLog.prototype, 'assertNotReplaced').mockResolvedValue()
    await fill(copy, 1, bytes)
    await copy.rotate()
    await fixture.ship(copy)

    const { names } = store
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: false, findings: [{ kind: 'corrupt' }] })
    for (const options of [{}, { salvage: true }, { promote: true }])
      await walError(fixture.restore(options), 'WAL_CORRUPT')
    expect(store.names).toEqual(names)
    expect(await readAll(await fixture.restored({ at }))).toEqual(await readAll(original))
  })
})

it('suggests a restore to a new log beside a filled archive, but not to one that has entries', async () => {
  const { fixture, wal, shipper } = await shippedLog()
  await shipEach(wal, shipper, 1)
  const other = await fixture.open({}, new SimulatedFileSystem())
  expect((await walError(fixture.ship(other), 'WAL_MISMATCH')).message).toContain('restore --promote')
  await fill(other, 1)
  expect((await walError(fixture.ship(other), 'WAL_MISMATCH')).message).not.toContain('restore')
})

it('fails a full verification and a restore if the newest segment lacks commits that its header counts', async () => {
  const { fixture, wal, shipper, store } = await shippedLog({ directory: '/log', sync: 'never' })
  fixture.kill(shipper)
  await fill(wal, 2)
  const recovered = await fixture.open({ directory: '/log' }, fixture.fs.killImage({ seed: 0 }))

  const { state } = LocalLog.prototype
  onTestFinished(() => void vi.restoreAllMocks())
  vi.spyOn(LocalLog.prototype, 'state').mockImplementation(async function (this: LocalLog) {
    const result = await state.call(this)
    const newest = result.segments.at(-1)!
    newest.end = emptyEnd(newest.header, newest.contentStart)
    return result
  })
  await fixture.ship(recovered)

  expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: false, findings: [{ kind: 'corrupt' }] })
  await walError(fixture.restore({ promote: true }), 'WAL_CORRUPT')
})
