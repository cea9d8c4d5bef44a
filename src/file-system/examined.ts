import { standsBefore } from './file-mode.js'
import { withOwn } from './guarded.js'
import type { FileSystem } from './types.js'

/** Validates a file before it is read. See segments/catalog/lazy-segment.ts. */
interface Examiner {
  check(path: string): Promise<void>
  checkSync(path: string): void
}

/** Wraps `fs` so that `validator` runs before a file is opened for reading or hard-linked. */
export function examined(fs: FileSystem, examiner: Examiner): FileSystem {
  const own: Partial<FileSystem> = {
    async open(path, mode, options) {
      if (mode === 'read') await examiner.check(path)
      return fs.open(path, mode, options)
    },
    openSync(path, mode) {
      if (mode !== 'write') examiner.checkSync(path)
      return fs.openSync(path, mode)
    },
    async link(existing, path) {
      await examiner.check(existing)
      return fs.link(existing, path)
    },
  }
  return standsBefore(withOwn(fs, own), fs)
}
