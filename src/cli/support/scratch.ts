import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import type { WalOptions } from '../../common/types/opening.js'
import { openWal } from '../../file-backend/open.js'
import { privilegedFileSystem } from '../../file-system/root.js'
import { createScratch, removeScratch } from '../../file-system/scratch.js'

/** `realDirectory` must have been resolved at the start of the command, so that no later link is followed. */
export function withScratch<T>(realDirectory: string, name: string, use: (scratch: string) => Promise<T>): Promise<T> {
  const fs = privilegedFileSystem()
  const path = join(realDirectory, `.walrus-${name}-${randomUUID()}`)
  return createScratch(fs, path)
    .then(use)
    .finally(() => removeScratch(fs, path))
}

export function openScratchLog(path: string, options?: WalOptions) {
  // The path is real already. After a rename, resolving it again could give a path without SCRATCH_NAME.
  const fileSystem = { ...privilegedFileSystem(), realPath: async (directory: string) => directory }
  // `fileSystem` would turn off the default of `inlineIo`.
  return openWal(path, { ...options, fileSystem, inlineIo: true })
}
