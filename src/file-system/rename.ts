/*
 * Renames on a system that cannot replace an open file (Windows). On any other, each function is a single rename.
 *
 * Readers in this process are asked to close the target. Those in other processes close an idle file by themselves (see
 * file-backend/reading/segment-files.ts), and antivirus programs hold a new file only briefly, so a refusal is retried.
 */
import { basename } from 'node:path'
import type { FileSystem } from '../common/backend/file-system.js'
import { settlesWithin, systemClock } from '../util/clock.js'
import { sleep } from '../util/timers.js'
import { deferred } from '../util/waiters.js'

/** How long a refused rename is retried. */
export const RENAME_PATIENCE_MS = 5000
export const RENAME_RETRY_MS = 50
/** How long one attempt waits for reads in flight. Appends can be queued behind it. */
const READ_PATIENCE_MS = 100

/** libuv's names for ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION and ERROR_CANT_ACCESS_FILE, which graceful-fs retries too. */
const REFUSALS: ReadonlySet<unknown> = new Set(['EPERM', 'EBUSY', 'EACCES'])

/**
 * Closes the files called `name`, and keeps them closed until `renamed` resolves. Resolves once they are closed. It
 * gets no directory, because that can have several spellings. Closing a file of another log is harmless.
 */
type FileHolder = (name: string, renamed: Promise<void>) => Promise<unknown>

const holders = new Set<FileHolder>()

/** Registers a cache of open files until the returned function is called. */
export function beforeEachRename(holder: FileHolder): () => void {
  holders.add(holder)
  return () => holders.delete(holder)
}

/** Whether a rename may have failed only because a file is open. If so, nothing has changed. */
export function isHeldOpen(fs: Pick<FileSystem, 'cannotReplaceOpenFile'>, error: unknown): boolean {
  return fs.cannotReplaceOpenFile === true && REFUSALS.has((error as NodeJS.ErrnoException | undefined)?.code)
}

/** Makes one attempt, during which the readers of this process keep the target closed. */
export async function renameOnce(fs: FileSystem, from: string, to: string): Promise<void> {
  if (!fs.cannotReplaceOpenFile) return fs.rename(from, to)

  const renamed = deferred<void>()
  try {
    const closing = Array.from(holders, close => close(basename(to), renamed.promise))
    await settlesWithin(systemClock, Promise.all(closing), READ_PATIENCE_MS)
    await fs.rename(from, to)
  } finally {
    renamed.resolve()
  }
}

/** Renames a file, and retries for a few seconds while either name is held open. */
export function renameFile(fs: FileSystem, from: string, to: string): Promise<void> {
  return fs.cannotReplaceOpenFile ? renameWithRetries(fs, from, to) : fs.rename(from, to)
}

/** Renames a directory in which the caller has no open files. `to` must be absent or an empty directory. */
export async function renameDirectory(fs: FileSystem, from: string, to: string): Promise<void> {
  // The same systems cannot replace a directory. Removing it fails unless it is empty, as the rename would elsewhere.
  if (fs.cannotReplaceOpenFile && (await fs.stat(to))?.kind === 'directory') await fs.removeDirectory?.(to)
  await renameFile(fs, from, to)
}

async function renameWithRetries(fs: FileSystem, from: string, to: string): Promise<void> {
  const deadline = systemClock.monotonic() + RENAME_PATIENCE_MS
  for (;;) {
    try {
      return await renameOnce(fs, from, to)
    } catch (error) {
      if (!isHeldOpen(fs, error) || systemClock.monotonic() >= deadline) throw error
    }
    await sleep(RENAME_RETRY_MS)
  }
}
