import { withOverrides } from '../util/overrides.js'
import { registerWrapper } from './file-mode.js'
import type { FileSystem } from './types.js'

/** Validates a file before it is read. See segments/catalog/lazy-segment.ts. */
interface Validator {
  check(path: string): Promise<void>
  checkSync(path: string): void
}

/** Wraps `fs` so that `validator` runs before a file is opened for reading or hard-linked. */
export function withReadValidation(fs: FileSystem, validator: Validator): FileSystem {
  const overrides: Partial<FileSystem> = {
    async open(path, mode, options) {
      if (mode === 'read') await validator.check(path)
      return fs.open(path, mode, options)
    },
    openSync(path, mode) {
      if (mode !== 'write') validator.checkSync(path)
      return fs.openSync(path, mode)
    },
    async link(existing, path) {
      await validator.check(existing)
      return fs.link(existing, path)
    },
  }
  return registerWrapper(withOverrides(fs, overrides), fs)
}
