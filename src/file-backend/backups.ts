import type { FileSystem } from '../common/backend/file-system.js'
import type { BackupOptions } from '../common/backend/log.js'
import { logClosed } from '../common/errors.js'
import type { Logger } from '../common/types/opening.js'
import type { BackupReport, VerifyOptions } from '../common/types/reports.js'
import { absolutePath } from '../file-system/absolute-path.js'
import { ioError } from '../file-system/io-error.js'
import { type BackupSource, readablePrefix, writeBackup } from '../segments/backup/backup.js'
import { ScanFailure } from '../segments/reading/scan.js'
import type { LogOfViews } from '../segments/snapshots/lost-views.js'
import type { Clock } from '../util/clock.js'
import { succeeds } from '../util/promises.js'
import { unreadable } from './reading/errors.js'
import type { FileWriter } from './writing/file-writer.js'

export interface BackupHost {
  fs: FileSystem
  clock: Clock
  logger: Logger
  writing: Pick<FileWriter<never>, 'store' | 'failure' | 'watermarks' | 'betweenWrites'>
  /** Suspends retention until the returned function is called. */
  pin: () => () => void
  /** Rejects with WAL_CORRUPT unless every byte of the log in the directory `copy` is intact. */
  verifyCopy: (copy: string, options: VerifyOptions) => Promise<LogOfViews>
}

/** Runs and tracks the backups of one log. */
export class Backups {
  readonly #host: BackupHost
  readonly #running = new Set<Promise<unknown>>()
  #closed = false

  constructor(host: BackupHost) {
    this.#host = host
  }

  write(directory: string, options: BackupOptions = {}): Promise<BackupReport> {
    const running = this.#write(absolutePath(directory, this.#host.fs), options)
    const settled: Promise<unknown> = succeeds(running).then(() => this.#running.delete(settled))
    this.#running.add(settled)
    return running
  }

  get isRunning(): boolean {
    return this.#running.size > 0
  }

  /** Resolves when the backups that are running now have ended. */
  async idle(): Promise<void> {
    await Promise.all(this.#running)
  }

  /** Aborts running backups with `WAL_CLOSED`. */
  stop(): void {
    this.#closed = true
  }

  async #write(target: string, { signal, onProgress, hardLinks = false }: BackupOptions): Promise<BackupReport> {
    const { fs, clock, logger, writing, pin, verifyCopy } = this.#host
    const { directory } = writing.store
    const startedAt = clock.monotonic()
    const unpin = pin()
    const throwIfAborted = () => {
      if (this.#closed) throw logClosed(directory)
      signal?.throwIfAborted()
    }

    try {
      throwIfAborted()
      const content = await writeBackup({
        fs,
        hardLinks,
        source: directory,
        logId: writing.store.logId,
        target,
        takeSnapshot: capture => takeSnapshot(fs, writing, capture),
        throwIfAborted,
        // Each byte is copied and later verified. Either step counts as half of it.
        onProgress: ({ done, total }) => onProgress?.({ done: Math.floor(done / 2), total: total / 2, unit: 'bytes' }),
        verify: (copy, onVerified) => verifyCopy(copy, { onProgress: onVerified }),
      })
      for (const error of content.warnings) logger.warn({ directory: target, error }, 'a backup may lack a view')
      return { directory: target, ...content, durationMs: clock.monotonic() - startedAt }
    } catch (error) {
      if (error instanceof ScanFailure) throw unreadable(error, error.segment.firstIndex)
      throw signal?.aborted && error === signal.reason ? error : ioError('writing the backup', target, error)
    } finally {
      unpin()
    }
  }
}

/** Captures all committed entries. They need no fsync here, because the copy gets its own. */
async function takeSnapshot(
  fs: FileSystem,
  writing: BackupHost['writing'],
  captureCheckpoints: () => Promise<void>,
): Promise<BackupSource> {
  const { store, watermarks } = writing
  const { firstIndex } = store
  await captureCheckpoints()
  const snapshot = await writing.betweenWrites(async () => {
    await store.ownership.assert()
    // truncateBefore() may have passed the checkpoints. Reading them here delays appends, so it is the exception.
    if (store.firstIndex !== firstIndex) await captureCheckpoints()
    return store.snapshot(watermarks.durableIndex)
  })
  return writing.failure !== undefined ? readablePrefix(fs, store.format, snapshot) : snapshot
}
