import { mkdtempSync, realpathSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/**
 * Creates an empty directory, which the caller removes. Returns its real path, because that is what a log reports. The
 * system's temporary directory is behind a symbolic link on macOS, and can have a short (8.3) name on Windows.
 */
export function tempDirectory(name: string): string {
  return realpathSync.native(mkdtempSync(join(tmpdir(), `walrus-${name}-`)))
}
