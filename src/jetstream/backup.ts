import { lstat, rename, rm } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { copyWal } from '../admin/copy.js'
import { openWal } from '../api/open.js'
import type { BackupOptions } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type { BackupReport, Encoding, Wal } from '../core/types.js'
import { nodeFileSystem } from '../file-system/node.js'
import { monotonic } from '../util/timers.js'
import { randomId } from './control.js'

/** Copies a log and its checkpoints into a new file log. The directory appears only once the copy is durable. */
export async function backupToDirectory(
  wal: Wal<unknown, never>,
  encoding: Encoding<never, unknown>,
  directory: string,
  options: BackupOptions = {},
): Promise<BackupReport> {
  const path = resolve(directory)
  await assertAbsent(path)
  const staging = `${path}.${randomId()}.tmp`
  const startedAt = monotonic()
  try {
    const report = await copyInto(staging, wal, encoding, options)
    await rename(staging, path)
    await nodeFileSystem.syncDirectory(dirname(path))
    return { directory: path, ...report, durationMs: monotonic() - startedAt }
  } catch (error) {
    await rm(staging, { recursive: true, force: true })
    throw error
  }
}

async function copyInto(
  staging: string,
  wal: Wal<unknown, never>,
  encoding: Encoding<never, unknown>,
  { signal, onProgress }: BackupOptions,
): Promise<Omit<BackupReport, 'directory' | 'durationMs'>> {
  const { firstIndex } = wal
  const target = await openWal(staging, { encoding, startIndex: firstIndex, sync: 'never' })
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

async function assertAbsent(path: string): Promise<void> {
  const found = await lstat(path).catch(error => {
    if (error.code === 'ENOENT') return undefined
    throw error
  })
  if (found !== undefined) throw new WalError('WAL_IO', `Backup target ${path} already exists. Choose a new directory.`)
}
