// The sync policies, and the states in which a call can find the log.

import { directorySync, type Filter, manifestSync, segmentSync, segmentWrite } from '../../helpers/disks/disk.js'
import type { LogOptions } from '../../helpers/open-log.js'
import { check } from './oracle.js'
import type { Scene } from './scene.js'

/** Longer than any wait in a cell, so that a background fsync starts only on purpose. */
export const INTERVAL_MS = 50_000

export const POLICIES = {
  'always, with fsync': { sync: 'always', dsync: false },
  interval: { sync: { intervalMs: INTERVAL_MS } },
  'always, with O_DSYNC': { sync: 'always' },
  never: { sync: 'never' },
} satisfies Record<string, LogOptions>

export type Policy = keyof typeof POLICIES

export interface State {
  /** What the log must report after `enter`. */
  status: 'open' | 'paused' | 'failed' | 'closing' | 'closed'
  /** Default: all. */
  policies?: Policy[]
  needsFollower?: true
  options?: LogOptions
  /** Throws unless the state has been reached. */
  enter(scene: Scene): unknown
}

export const HOLDER = 'holder'
const BOUNDED = { retention: { maxBytes: 262_144, holdForConsumers: [HOLDER] } }

/** Starts something, and stops it in the middle of an operation. */
async function stopAt({ disk }: Scene, filter: Filter, start: () => unknown): Promise<void> {
  disk.hold(filter)
  start()
  await disk.idle()
  check(disk.isHolding, 'the operation to hold has not begun')
}

const sendAndSync = (scene: Scene) => Promise.all([scene.send(), scene.sync()])
const sendAndClose = (scene: Scene) => Promise.all([scene.send(), scene.close()])

async function fillLog(scene: Scene, sizes: number[][]): Promise<void> {
  scene.causes.add('WAL_NO_SPACE')
  for (const together of sizes) {
    for (const bytes of together) void scene.send({ bytes, key: 'ballast' })
    await scene.disk.idle()
  }
}

async function fillDisk(scene: Scene): Promise<void> {
  await scene.disk.idle()
  scene.disk.fill({ refusesWrites: false })
  void scene.send({ bytes: 20_000 })
  await scene.disk.idle()
  check(scene.wal.status === 'paused', 'the entry has found space')
}

async function refuseEmptyBatch(scene: Scene): Promise<void> {
  scene.disk.fill({ refusesWrites: true })
  void scene.sendEmptyBatch()
  await scene.disk.idle()
  check(scene.wal.status === 'paused', 'the empty batch has found space')
}

async function failAt(scene: Scene, filter: Filter, start: () => unknown): Promise<void> {
  scene.disk.fail(filter)
  start()
  await scene.disk.idle()
  check(scene.hasFailed, 'the log has not failed')
}

/** The custom lock of the cell that is running. */
let lease: AbortController

const LEASED: LogOptions = {
  lock: {
    async acquire() {
      lease = new AbortController()
      return { release: async () => {}, lost: lease.signal }
    },
  },
}

function loseLease(scene: Scene): void {
  scene.causes.add('WAL_FAILED')
  scene.hasLostLock = true
  lease.abort()
}

export const STATES: Record<string, State> = {
  'is idle': { status: 'open', enter: ({ disk }) => disk.idle() },
  'has a queued commit': { status: 'open', enter: scene => void scene.send() },
  'has a queued empty batch': { status: 'open', enter: scene => void scene.sendEmptyBatch() },
  'is in a slow write, with a full backlog': {
    status: 'open',
    async enter(scene) {
      await stopAt(scene, segmentWrite, () => scene.send())
      void scene.send({ bytes: 4000 })
      check(scene.wal.writableNeedDrain, 'the backlog has room')
    },
  },
  'is in a slow fsync': { status: 'open', enter: scene => stopAt(scene, segmentSync, () => sendAndSync(scene)) },
  'has committed during a background fsync': {
    status: 'open',
    policies: ['interval'],
    async enter(scene) {
      await scene.send()
      await stopAt(scene, segmentSync, () => scene.clock.advance(INTERVAL_MS))
      void scene.send()
      await scene.disk.idle()
    },
  },
  'has rotated during a background fsync': {
    status: 'open',
    policies: ['interval'],
    async enter(scene) {
      const { disk, clock } = scene
      // The interval elapses during the fsync of the rotation, so the background fsync follows that one.
      disk.fs.onOperation = operation => {
        if (!segmentSync(operation)) return
        disk.fs.onOperation = undefined
        queueMicrotask(() => [disk.hold(segmentSync), clock.advance(INTERVAL_MS)])
      }
      void [scene.send({ bytes: 20_000 }), scene.rotate(), scene.send()]
      await disk.idle()
      check(disk.isHolding, 'no background fsync has begun')
    },
  },
  'is rotating': {
    status: 'open',
    enter: scene => stopAt(scene, directorySync, () => [scene.rotate(), scene.send()]),
  },
  'is replacing a segment with its compressed copy': {
    status: 'open',
    options: { compression: 'gzip' },
    async enter(scene) {
      const isReplacement: Filter = ({ kind, path }) => kind === 'rename' && path.includes('compact.tmp')
      await scene.disk.idle()
      await stopAt(scene, isReplacement, () => [scene.rotate(), scene.send()])
    },
  },
  'is truncating its head': {
    status: 'open',
    enter: scene => stopAt(scene, manifestSync, () => [scene.truncateBefore(6), scene.send()]),
  },
  'has a queued tail truncation': {
    status: 'open',
    enter: scene => stopAt(scene, segmentWrite, () => [scene.send(), scene.truncateAfter(8)]),
  },
  'is truncating its tail': {
    status: 'open',
    enter: scene => stopAt(scene, directorySync, () => scene.truncateAfter(8)),
  },
  'is deleting a segment to make room for a write': {
    status: 'open',
    options: { retention: { maxBytes: 262_144, whenFull: 'drop-oldest' } },
    async enter(scene) {
      const isDeletion: Filter = ({ kind, path }) => kind === 'unlink' && path.endsWith('.wal')
      scene.release(Infinity)
      await stopAt(scene, isDeletion, () => [125_000, 125_000].map(bytes => scene.send({ bytes, key: 'ballast' })))
      check(scene.wal.stats().pendingEntries > 0, 'no entry is waiting')
    },
  },

  'is at its limit, with everything stored': {
    status: 'paused',
    options: BOUNDED,
    async enter(scene) {
      await fillLog(scene, [[125_000], [125_000]])
      check(scene.wal.stats().pendingEntries === 0, 'entries are waiting')
    },
  },
  'is at its limit, with entries waiting': {
    status: 'paused',
    options: BOUNDED,
    async enter(scene) {
      await fillLog(scene, [[125_000], [125_000, 100]])
      check(scene.wal.stats().pendingEntries > 0, 'no entry is waiting')
    },
  },
  'has filled the disk with half an entry': { status: 'paused', enter: fillDisk },
  'has no disk space for an empty batch': { status: 'paused', enter: refuseEmptyBatch },
  'is retrying a write after a full disk': {
    status: 'paused',
    async enter(scene) {
      await fillDisk(scene)
      scene.disk.free()
      await stopAt(scene, segmentWrite, () => scene.start('resume()', () => scene.wal.resume()))
    },
  },
  'is retrying a write for which retention has freed too little': {
    status: 'paused',
    options: { retention: { deleteConsumed: true, holdForConsumers: [HOLDER] } },
    async enter(scene) {
      const { wal, disk } = scene
      await disk.idle()
      // The checkpoint below still needs space.
      disk.wasFull = disk.refusesWrites = true
      void scene.send()
      await disk.idle()

      const holder = wal.consumer(HOLDER)
      const release = () => holder.checkpoint(4).finally(() => holder.close())
      scene.release(5)
      await stopAt(scene, segmentWrite, () => scene.start('the holder', release))
      check(wal.firstIndex === 5, 'retention has deleted nothing')
    },
  },

  'has failed in an fsync': { status: 'failed', enter: scene => failAt(scene, segmentSync, () => sendAndSync(scene)) },
  'has failed in a rotation': {
    status: 'failed',
    enter: scene => failAt(scene, manifestSync, () => [scene.rotate(), scene.send()]),
  },
  'has failed during a slow write': {
    status: 'failed',
    policies: ['interval'],
    async enter(scene) {
      await scene.send()
      await stopAt(scene, segmentWrite, () => scene.send())
      await failAt(scene, segmentSync, () => scene.clock.advance(INTERVAL_MS))
    },
  },
  'has lost its lock during a slow fsync': {
    status: 'failed',
    options: LEASED,
    async enter(scene) {
      await stopAt(scene, segmentSync, () => sendAndSync(scene))
      loseLease(scene)
    },
  },
  'has lost its lock while the disk was full': {
    status: 'failed',
    options: LEASED,
    async enter(scene) {
      await fillDisk(scene)
      loseLease(scene)
    },
  },

  'has begun to close, with a queued commit': { status: 'closing', enter: scene => void sendAndClose(scene) },
  'is in the last fsync of close()': {
    status: 'closing',
    enter: scene => stopAt(scene, segmentSync, () => sendAndClose(scene)),
  },
  'is closing without space': {
    status: 'closing',
    async enter(scene) {
      await fillDisk(scene)
      await stopAt(
        scene,
        ({ kind }) => kind === 'truncate',
        () => scene.close(),
      )
    },
  },
  'is closing without space for an empty batch': {
    status: 'closing',
    async enter(scene) {
      await refuseEmptyBatch(scene)
      void scene.close()
    },
  },
  'has failed while closing': {
    status: 'closing',
    enter(scene) {
      scene.disk.fail(segmentSync)
      void sendAndClose(scene)
      return new Promise(resolve => scene.wal.once('fail', resolve))
    },
  },
  'is closed': {
    status: 'closed',
    async enter(scene) {
      void sendAndClose(scene)
      await scene.disk.idle()
      // close() waits this long for a busy handler.
      await scene.advance(1000)
    },
  },

  'has a follower that is closing': {
    status: 'open',
    needsFollower: true,
    async enter(scene) {
      await sendAndSync(scene)
      await scene.advance(100)
      await stopAt(
        scene,
        ({ kind }) => kind === 'read',
        () => scene.clock.advance(100),
      )
      scene.closeFollower()
      check(scene.follower!.status === 'closing', 'the follower is not closing')
    },
  },
  'has rotated while its follower cannot read the manifest': {
    status: 'open',
    needsFollower: true,
    async enter(scene) {
      await scene.sync()
      for (const ms of [10, 100]) await scene.advance(ms)

      let isUnreadable = true
      void scene.aftermath.promise.then(() => (isUnreadable = false))
      const filter: Filter = ({ kind, path }) => isUnreadable && kind === 'read' && path === '/log/manifest'
      const fault = scene.disk.fs.failNth(1, { sticky: true, filter })
      scene.causes.add('WAL_IO')
      await Promise.all([scene.rotate(), sendAndSync(scene)])
      await scene.advance(100)
      check(fault.fired > 0 && scene.follower!.lastIndex < scene.wal.lastIndex, 'the follower has kept up')
    },
  },
  'has a follower that has failed': {
    status: 'open',
    needsFollower: true,
    async enter(scene) {
      const isFollowing = () => scene.follower!.status === 'open'
      scene.causes.add('WAL_IO').add('WAL_FAILED')
      scene.disk.fs.failNth(1, { sticky: true, filter: ({ kind }) => kind === 'read' && isFollowing() })
      for (let seconds = 0; seconds < 10 && isFollowing(); seconds++) await scene.advance(1000)
      check(scene.follower!.status === 'failed', 'the follower has not failed')
    },
  },
}
