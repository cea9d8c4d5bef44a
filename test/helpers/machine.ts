import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'

/** Throws unless all the programs are on PATH. Integration tests fail rather than skip if one is missing. */
export function requireTools(...tools: string[]): void {
  const missing = tools.filter(tool => findTool(tool) === undefined)
  if (missing.length > 0)
    throw new Error(`This test needs ${missing.join(', ')}. Run scripts/install-test-tools.sh --release.`)
}

/** Like requireTools(), for tests that also mount file systems or create namespaces. */
export function requireRoot(...tools: string[]): void {
  if (process.getuid?.() !== 0) throw new Error('This test must run as root on Linux.')
  requireTools(...tools)
}

/** Returns the path of a program on PATH. */
export function findTool(tool: string): string | undefined {
  const directories = (process.env['PATH'] ?? '').split(delimiter)
  return directories.map(directory => join(directory, tool)).find(isExecutable)
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return true
  } catch {
    return false
  }
}
