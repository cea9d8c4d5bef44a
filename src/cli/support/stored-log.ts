import { existsSync } from 'node:fs'
import type { WriterReport } from '../../codec/metadata/health-block.js'
import type { WalError } from '../../common/errors.js'
import type { Deleter } from '../../common/hold-kind.js'
import type { Encoding } from '../../common/types/entries.js'
import type { WalBase, WalFollower } from '../../common/types/log.js'
import type { BackupReport, Problem, VerifyOptions, VerifyReport } from '../../common/types/reports.js'
import type { HoldReport } from '../../engine/hold-advice.js'
import { backupWal } from '../../extensions/admin/backup.js'
import { inspectWal, type WalInspection } from '../../extensions/admin/inspect.js'
import type { WriterAnswer } from '../../extensions/admin/writer-answer.js'
import type { StreamInspection } from '../../extensions/jetstream/inspect.js'
import { followWal } from '../../file-backend/follow.js'
import { readHolds } from '../../file-backend/retention/stored-holds.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { verifyWal } from '../../integrity/verify.js'
import { readWriterReport } from '../../segments/follower/writer-info.js'
import { OpenSnapshots } from '../../segments/snapshots/open-snapshots.js'
import { viewDirectory } from '../../segments/snapshots/snapshot-folder.js'
import { withClosing } from '../../util/promises.js'
import { logger, openWriter, storedSettings } from './open.js'
import { note } from './print.js'
import { isUrl, UsageError } from './run.js'

export type Inspection = WalInspection | StreamInspection

export type CopyReport = Pick<BackupReport, 'firstIndex' | 'lastIndex' | 'bytes' | 'warnings' | 'lostViews'>

/** What the commands need from a log, in a directory or in JetStream. Only a directory may be too damaged to follow. */
export interface StoredLog {
  /** The argument. It has no credentials. */
  readonly location: string
  encodingName(): Promise<string>
  /** Without `encoding`, it returns the stored bytes. */
  follow<T = Buffer>(encoding?: Encoding<never, T>): Promise<WalFollower<T>>
  inspect(): Promise<Inspection>
  writerReport(): Promise<WriterReport | undefined>
  /** Only on JetStream: why the writer of an open log has given no report. */
  writerProblem?(): Promise<Problem | undefined>
  /** Only on JetStream: asks the writer of a follower's log again. */
  askWriter?(follower: WalFollower<unknown>): Promise<WriterAnswer>
  /** Only on JetStream: replaces a next step that is about files. */
  nextStep?(problem: Problem): string | undefined
  snapshots(): Promise<{ view: string; index: number; bytes?: number }[]>
  /** Only for a directory: who holds entries. That includes the readers without a checkpoint. */
  holds?(deleter?: Deleter): Promise<HoldReport[]>
  /** Whether deleteConsumer() would refuse the hold of this view. */
  hasView(view: string): Promise<boolean>
  verify(options: VerifyOptions): Promise<VerifyReport>
  backup(directory: string, options: VerifyOptions): Promise<BackupReport>
  /** Creates this log from the one in `directory`. */
  restore(directory: string, options: VerifyOptions & { maxBytes?: number | undefined }): Promise<CopyReport>
  /** A directory needs its writer for that. On JetStream, a follower can store checkpoints. */
  openForCheckpoints(forceUnlock?: boolean): Promise<WalBase<unknown>>
  close(): Promise<void>
}

export async function locate(location: string, signal: AbortSignal): Promise<StoredLog> {
  if (!isUrl(location)) return inDirectory(location)
  const { inJetStream } = await import('./stored-in-jetstream.js').catch(error => {
    if (!String(error.code).endsWith('MODULE_NOT_FOUND')) throw error
    throw new UsageError(
      'A log in JetStream needs "npm install @nats-io/transport-node @nats-io/nats-core @nats-io/jetstream @nats-io/kv"',
    )
  })
  return inJetStream(location, signal)
}

function inDirectory(directory: string): StoredLog {
  return {
    location: directory,
    encodingName: async () => (await storedSettings(directory)).encoding,
    follow: encoding => followWal(directory, { encoding: encoding!, logger }),
    inspect: () => inspectWal(directory),
    writerReport: () => readWriterReport(nodeFileSystem, directory),
    snapshots: () => withClosing(new OpenSnapshots(nodeFileSystem, directory), describeSnapshots),
    holds: deleter => readHolds(nodeFileSystem, directory, deleter).catch(noneIfCorrupt),
    hasView: async view => existsSync(viewDirectory(directory, view)),
    verify: options => verifyWal(directory, options),
    backup: (to, options) => backupWal(directory, to, options),
    restore: (from, { signal, onProgress }) => backupWal(from, directory, { signal, onProgress }),
    openForCheckpoints: forceUnlock => openWriter(directory, forceUnlock),
    close: async () => {},
  }
}

/** The command reports that damage by itself, and must still show the rest. */
function noneIfCorrupt(error: WalError): [] {
  if (error.code === 'WAL_CORRUPT') return []
  throw error
}

async function describeSnapshots({ views, findings }: OpenSnapshots) {
  for (const { message } of findings) note(`Warning: ${message}`)
  return [...views].flatMap(([view, files]) => files.toReversed().map(({ index, bytes }) => ({ view, index, bytes })))
}
