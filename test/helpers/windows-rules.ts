import { resolve, sep } from 'node:path'
import type { File, FileSystem, OpenMode } from '../../src/common/backend/file-system.js'
import { withOverrides } from '../../src/util/overrides.js'

export interface WindowsRules extends FileSystem {
  /** The target of each rename that was refused. */
  readonly refused: string[]
}

const denied = (syscall: string, path: string) =>
  Object.assign(new Error(`EPERM: ${syscall} '${path}'`), { code: 'EPERM', errno: -4048, syscall, path })

/**
 * Applies the rules of MoveFileExW() and FlushFileBuffers() to the files that are opened through the result. The first
 * `scannedAttempts` renames of every file are refused too, as if an antivirus program were scanning it.
 */
export function withWindowsRules(fs: FileSystem, { scannedAttempts = 0 } = {}): WindowsRules {
  const handles = new Set<{ path: string }>()
  const attempts = new Map<string, number>()

  function tracked(file: File, mode: OpenMode): File {
    const handle = { path: resolve(file.path) }
    handles.add(handle)
    return withOverrides(file, {
      sync: () => (mode === 'read' ? Promise.reject(denied('fsync', file.path)) : file.sync()),
      close: () => file.close().finally(() => handles.delete(handle)),
      closeSync() {
        handles.delete(handle)
        file.closeSync()
      },
    })
  }

  async function rename(from: string, to: string): Promise<void> {
    const attempt = (attempts.get(from) ?? 0) + 1
    attempts.set(from, attempt)

    const isDirectory = (await fs.stat(to))?.kind === 'directory'
    const isOpen = [...handles].some(({ path }) => path === resolve(to) || path.startsWith(resolve(from) + sep))
    if (isDirectory || isOpen || attempt <= scannedAttempts) {
      rules.refused.push(to)
      throw denied('rename', from)
    }
    attempts.delete(from)
    await fs.rename(from, to)
  }

  const rules: WindowsRules = withOverrides(fs as WindowsRules, {
    cannotReplaceOpenFile: true,
    cannotSyncReadOnlyFile: true,
    refused: [],
    open: async (path, mode, options) => tracked(await fs.open(path, mode, options), mode),
    openSync: (path, mode = 'read') => tracked(fs.openSync(path, mode), mode),
    rename,
  })
  return rules
}
