import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, vi } from 'vitest'
import { type RestoreOptions, type ShipOptions, verifyArchive } from '../../../src/extensions/ship/index.js'
import { SnapshotUploader } from '../../../src/extensions/ship/shipping/snapshot-uploader.js'
import { snapshotStore, type Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { fill, shippedLog } from '../../helpers/ship/fixture.js'

export const HOLD = 'walrus.view.daily'
export const REFRESH = { retention: { refreshMs: 1000 } }

/** An empty, shipped log. The test saves the view 'daily' by hand, so that it decides when. */
export async function logForViews(options: ShipOptions = {}) {
  const check = vi.spyOn(SnapshotUploader.prototype, 'check')
  onTestFinished(() => check.mockRestore())
  const logger = { debug: vi.fn(), info: vi.fn(), warn: vi.fn(), error: vi.fn() }
  const log = await shippedLog({}, { retentionGraceMs: 0, logger, ...options })
  const { fixture, wal, store, shipper } = log
  const uploader = check.mock.contexts[0] as SnapshotUploader

  const parts = () => [...store.objects.keys()].filter(name => name.startsWith('snapshots/'))
  const snapshotsOf = ({ directory }: Wal<string>, revision?: number) =>
    snapshotStore<string>(`${directory}/snapshots/daily`, { fileSystem: fixture.fs, revision })

  /** Like flush(), but also waits for the snapshots. */
  async function settle() {
    await shipper.flush()
    await uploader.settled()
    await shipper.flush()
  }

  return {
    ...log,
    logger,
    uploader,
    parts,
    snapshotsOf,
    settle,

    async save(state: string, revision?: number) {
      await sleep(2) // The file's name has the real time.
      const saved = await snapshotsOf(wal, revision).save(wal, wal.lastIndex, state)
      await snapshotsOf(wal, revision).prune(wal, { keep: 1 })
      await wal.consumer(HOLD).seek({ position: saved.position })
      return saved
    },

    async trim(index: number) {
      await wal.truncateBefore(index, { keepHeld: false })
      await settle()
    },

    /** Appends an entry and its deletion, and erases that entry. With `REFRESH`, it leaves the archived state too. */
    async erase(beforeCompaction?: () => Promise<unknown>) {
      await wal.append('order', { key: 'ada' })
      const upTo = await wal.deleteKey('ada', 'erased')
      await beforeCompaction?.()
      await shipper.flush()
      await wal.compact({ upTo })
      fixture.clock.advance(REFRESH.retention.refreshMs)
      await shipper.flush()
      await shipper.flush()
    },

    async retire() {
      await fixture.fs.rename(snapshotsOf(wal).directory, '/retired')
      await wal.deleteConsumer(HOLD)
    },

    /** Uploads of snapshots wait until the returned function is called. */
    stallUploads() {
      const { promise, resolve } = deferred<void>()
      store.before = ({ kind, name }) => kind === 'put' && name.startsWith('snapshots/') && promise
      return resolve
    },

    corruptParts() {
      for (const name of parts()) {
        const bytes = store.objects.get(name)!
        bytes[bytes.length - 1]! ^= 1
      }
    },

    async restoredState(restore?: RestoreOptions, revision?: number) {
      const restored = await fixture.restored(restore)
      return (await snapshotsOf(restored, revision).load(restored))?.state
    },

    /** Also checks that a verification reports the same as a restore. */
    async lostViews() {
      const { lostViews } = await fixture.restore()
      expect(await verifyArchive(store, { full: true })).toMatchObject({ lostViews, ok: lostViews.length === 0 })
      return lostViews
    },
  }
}

/** A shipped log with the entries 6 to 10, and a view that was saved at 10. */
export async function logWithView(options: ShipOptions = {}, state = 'first') {
  const log = await logForViews(options)
  await fill(log.wal, 10)
  await log.save(state)
  await log.trim(6)
  return log
}
