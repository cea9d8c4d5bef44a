import { MANIFEST_MAGIC, type Manifest } from '../../codec/metadata/manifest.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import { type LogEpoch, survivingIndex } from '../../common/position.js'
import { TwoSlotFile } from '../../file-system/two-slot-file.js'
import { interpretManifest } from '../../segments/catalog/load.js'
import { MANIFEST_NAME } from '../../segments/model/name.js'

/** What a log knew when it was closed. */
export interface ClosedLog {
  readonly directory: string
  readonly logId: string
  readonly committedIndex: number
  readonly erasures: number
  /** Oldest first. */
  readonly epochs: readonly LogEpoch[]
}

/**
 * Whether a later writer may have deleted, truncated or erased one of the entries from `index` on. Appends and
 * compression change none of them.
 *
 * A writer records each of those changes in the manifest before its call resolves, and an erasure before it rewrites a
 * file. So call this after a read: if the result is false, the read has returned what was committed.
 */
export function hasChangedSinceClose(fs: FileSystem, log: ClosedLog, index: number): boolean {
  const path = `${log.directory}/${MANIFEST_NAME}`
  const found = TwoSlotFile.readSync(fs, path, MANIFEST_MAGIC)
  // A directory that was removed has no later writer, so the entries that are in memory are still right.
  if (found.kind === 'missing') return false

  const manifest = interpretManifest(path, found)
  if (manifest.logId !== log.logId) return true
  return manifest.firstIndex > index || (manifest.erasures ?? 0) > log.erasures || mayBeTruncated(log, manifest)
}

function mayBeTruncated(log: ClosedLog, { epochs }: Manifest): boolean {
  const epochAtClose = log.epochs.at(-1)!
  const hasForgottenEpochs = epochs[0]!.counter > epochAtClose.counter + 1
  return hasForgottenEpochs || survivingIndex(epochAtClose, epochs) < log.committedIndex
}
