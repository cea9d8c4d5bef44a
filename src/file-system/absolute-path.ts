import { resolve } from 'node:path'
import type { FileSystem } from '../common/backend/file-system.js'

/** Resolves a path that a caller gave. `fileSystem` is the option of that name, which the public types leave unknown. */
export function absolutePath(path: string, fileSystem: unknown): string {
  return (fileSystem as FileSystem | undefined)?.resolvePath?.(path) ?? resolve(path)
}
