import { lstat, rename, rm } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { copyLog } from '../admin/copy.js'
import { openWal } from '../api/open.js'
import { bytes } from '../codec/encodings/encoding.js'
import type { BackupOptions } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import { BATCH_BYTES_LIMIT } from '../core/options.js'
import type { BackupReport, Logger, Wal } from '../core/types.js'
import { ioError } from '../file-system/io-error.js'
import { nodeFileSystem } from '../file-system/node.js'
import { monotonic } from '../util/timers.js'
import { randomId } from './control.js'

interface BackupSource {
  encodingName: string
  logger: Logger
}

/** Copies a log and its checkpoints into a new file log. The directory appears only once the copy is durable. */
export async function backupToDirectory(
  wal: Wal<unknown, never>,
  source: BackupSource,
  directory: string,
  options: BackupOptions = {},
): Promise<BackupReport> {
  const path = resolve(directory)
  const staging = `${path}.${randomId()}.tmp`
  const startedAt = monotonic()
  try {
    await assertAbsent(path)
    const report = await copyInto(staging, wal, source, options)
    await rename(staging, path)
    await nodeFileSystem.syncDirectory(dirname(path))
    return { directory: path, ...report, durationMs: monotonic() - startedAt }
  } catch (error) {
    await rm(staging, { recursive: true, force: true }).catch(() => undefined)
    throw options.signal?.aborted && error === options.signal.reason
      ? error
      : ioError('writing the backup', path, error)
  }
}

async function copyInto(
  staging: string,
  wal: Wal<unknown, never>,
  { encodingName, logger }: BackupSource,
  { signal, onProgress }: BackupOptions,
): Promise<Omit<BackupReport, 'directory' | 'durationMs'>> {
  const target = await openWal(staging, {
    // Decoding and encoding again could change the data, for example by applying `upcast`.
    encoding: { ...bytes(), name: encodingName },
    startIndex: wal.firstIndex,
    // Earlier writers may have had higher limits than this one.
    maxEntryBytes: BATCH_BYTES_LIMIT,
    sync: 'never',
  })
  try {
    const options = { signal, onProgress, raw: true }
    const { firstIndex, lastIndex, lostConsumers } = await copyLog(
      wal,
      target as unknown as Wal<unknown, unknown>,
      options,
    )
    for (const { name: consumer, error } of lostConsumers)
      logger.warn({ log: wal.directory, consumer, error }, 'backup omits an invalid checkpoint')
    const { usedBytes, segments } = target.stats()
    return { firstIndex, lastIndex, bytes: usedBytes, linkedSegments: 0, copiedSegments: segments }
  } finally {
    await target.close()
  }
}

async function assertAbsent(path: string): Promise<void> {
  const found = await lstat(path).catch(error => {
    if (error.code === 'ENOENT') return undefined
    throw error
  })
  if (found !== undefined) throw new WalError('WAL_IO', `Backup target ${path} already exists. Choose a new directory.`)
}
