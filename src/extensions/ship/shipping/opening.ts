/* Takes a shipper from its opening phase to its shipping phase. See phases.ts. */
import { randomBytes } from 'node:crypto'
import { WalError } from '../../../common/errors.js'
import type { WalInternals } from '../../../common/internals.js'
import type { DurableState } from '../../../segments/follower/durable-state.js'
import type { Clock } from '../../../util/clock.js'
import type { Archive } from '../archive/archive.js'
import type { ObjectInfo, RestorePoint } from '../archive/object.js'
import { claimArchive, ownerIdOf } from '../archive/ownership.js'
import type { ShipOptions } from '../types.js'
import type { ArchiveHold } from './archive-hold.js'
import { LocalLog } from './local-log.js'
import { Maintenance, type MaintenanceConfig } from './maintenance.js'
import { Shipping } from './phases.js'
import type { Reporter } from './reporter.js'
import { SnapshotUploader, type SnapshotUploaderConfig } from './snapshot-uploader.js'
import { Uploader, type UploaderConfig } from './uploader.js'

const COLD_SEGMENTS =
  'archived segments are in cold storage, uploading them again. To restore an earlier time, retrieve the cold objects first'

interface OpeningConfig
  extends Pick<UploaderConfig, 'emptiedIndex' | 'onUpload' | 'onGap'>,
    Pick<SnapshotUploaderConfig, 'onPart' | 'wake'>,
    Pick<MaintenanceConfig, 'onFenced'> {
  wal: WalInternals
  archive: Archive
  options: ShipOptions
  clock: Clock
  signal: AbortSignal
  reporter: Reporter
  hold: Pick<ArchiveHold, 'keepsErased' | 'storeCheckpoint'>
  /** Repeats an operation after an error of the local disk. */
  retryLocal: <R>(operation: () => Promise<R>) => Promise<R>
  /** A shipper that is closing does not fence one that has started later. It gets `onSuccessor` instead. */
  startTimeIfClosing: () => number | undefined
  onSuccessor: (error: WalError) => void
}

/** Claims the archive, and reads what it already has. Uploads nothing. */
export async function openArchive(config: OpeningConfig): Promise<Shipping> {
  const { wal, archive, options, clock, reporter, retryLocal } = config
  const { emptiedIndex, onGap, onPart, wake, onFenced } = config
  const { objectMaxBytes = 8 << 20, retention } = options
  const { log } = wal
  const fs = wal.fileSystem!
  await archive.codec.validate()

  const local = new LocalLog(fs, log, clock)
  const state = await retryLocal(() => local.state())
  const { firstIndex } = state.manifest
  const claim = await claimFor(config, local, state)

  const snapshots = new SnapshotUploader({
    archive,
    fs,
    logDirectory: log.name,
    isWriter: log.follower === undefined,
    partBytes: objectMaxBytes,
    log: (level, fields, message) => reporter.log(level, fields, message),
    onPart,
    wake,
  })
  const uploaderConfig: UploaderConfig = {
    archive,
    local,
    snapshots,
    clock,
    claim,
    objectMaxBytes,
    refreshMs: retention?.refreshMs,
    firstIndex,
    emptiedIndex,
    onUpload: upload => {
      maintenance.uploaded(upload.object)
      config.onUpload(upload)
    },
    onCold: ({ name }) => reporter.log('warn', { object: name }, COLD_SEGMENTS),
    onGap,
  }
  const uploader = await retryLocal(() => Uploader.resume(uploaderConfig))
  const maintenance = new Maintenance({
    archive,
    uploader,
    clock,
    objectMaxBytes,
    maxAgeMs: retention?.maxAgeMs,
    hasDeadline: !config.hold.keepsErased,
    resumedFrom: claim.time,
    localFirstIndex: () => Math.min(log.firstIndex, log.segmentInfos()[0]?.firstIndex ?? Infinity),
    log: (level, fields, message) => reporter.log(level, fields, message),
    onRetained: retained => reporter.publish('retained', retained),
    onFenced,
  })
  return new Shipping(uploader, snapshots, maintenance)
}

/** Fences earlier shippers, and stores the hold. Resolves to the claim's header. */
async function claimFor(config: OpeningConfig, local: LocalLog, state: DurableState): Promise<ObjectInfo> {
  const { archive, signal, reporter, hold, retryLocal, startTimeIfClosing, onSuccessor } = config
  const { takeOver = false, rollback } = config.options
  const { logId, firstIndex } = state.manifest
  const lacks = (point: RestorePoint) => retryLocal(() => local.lacks(point))
  const claim = await claimArchive(archive, {
    logId,
    ownerId: ownerIdOf(state.manifest),
    shipperId: randomBytes(16).toString('hex'),
    firstIndex,
    takeOver,
    isNew: state.lastIndex === 0,
    startTimeIfClosing,
    continues: point => retryLocal(() => local.continues(point)),
    lacks: rollback ? undefined : lacks,
  }).catch(error => {
    if (error instanceof WalError && error.code === 'WAL_CLOSED') onSuccessor(error)
    throw error
  })
  reporter.log('info', { generation: claim.generation, archivedIndex: claim.lastIndex }, 'archive claimed')
  signal.throwIfAborted()
  await hold.storeCheckpoint()

  if (rollback) {
    const point = await archive.withRetry(() => archive.ownersPoint(claim))
    const discarded = point && point.generation < claim.generation && (await lacks(point))
    if (discarded) reporter.log('warn', discarded, 'rollback discards shipped entries')
  }
  return claim
}
