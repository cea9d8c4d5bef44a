import { lstat, rename, rm } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { copyWal } from '../admin/copy.js'
import { openWal } from '../api/open.js'
import type { BackupOptions } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type { BackupReport, Encoding, Wal } from '../core/types.js'
import { checkArgument, rules } from '../core/validate.js'
import { nodeFileSystem } from '../file-system/node.js'
import { monotonic } from '../util/timers.js'

/**
 * Writes a log that lies elsewhere into a directory, as a log that `openWal` opens: entries, batches, transactions and the places of
 * consumers. Under another name until all of it is durable.
 */
export function backupOf(
  source: () => Wal<unknown, never>,
  encoding: Encoding<never, unknown>,
): (directory: string, options?: BackupOptions) => Promise<BackupReport> {
  return async (directory, options = {}) => {
    checkArgument('backup()', 'directory', directory, rules.directory)
    const path = resolve(directory)
    await refuseWhatIsThere(path)
    const draft = `${path}.tmp`
    await rm(draft, { recursive: true, force: true })
    const startedAt = monotonic()
    try {
      const report = await writeInto(draft, source(), encoding, options)
      await rename(draft, path)
      await nodeFileSystem.syncDirectory(dirname(path))
      return { directory: path, ...report, durationMs: monotonic() - startedAt }
    } catch (error) {
      await rm(draft, { recursive: true, force: true })
      throw error
    }
  }
}

async function writeInto(
  draft: string,
  wal: Wal<unknown, never>,
  encoding: Encoding<never, unknown>,
  { signal, onProgress }: BackupOptions,
): Promise<Omit<BackupReport, 'directory' | 'durationMs'>> {
  const { firstIndex } = wal
  const target = await openWal(draft, { encoding, startIndex: firstIndex, sync: 'never' })
  try {
    const { lastIndex } = await copyWal(wal, target as unknown as Wal<unknown, unknown>, {
      ...(signal && { signal }),
      ...(onProgress && { onProgress }),
    })
    const { usedBytes, segments } = target.stats()
    return { firstIndex, lastIndex, bytes: usedBytes, linkedSegments: 0, copiedSegments: segments }
  } finally {
    await target.close()
  }
}

async function refuseWhatIsThere(path: string): Promise<void> {
  const found = await lstat(path).catch(error => {
    if (error.code === 'ENOENT') return undefined
    throw error
  })
  if (found !== undefined)
    throw new WalError(
      'WAL_IO',
      `${path} is there already. A backup is written into a new directory: give another path.`,
    )
}
