import { cpSync, lstatSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { expect } from 'vitest'
import { tempDirectory } from './temp-directory.js'

export const IS_LINUX = process.platform === 'linux'
export const IS_WINDOWS = process.platform === 'win32'
/** shareWal() is refused on Windows, where Node.js cannot restrict access to a named pipe. */
export const CAN_SHARE = !IS_WINDOWS
/** Windows controls access with ACLs, and Node.js reports synthetic modes there. */
export const HAS_FILE_MODES = !IS_WINDOWS
/** The samples need `node:sqlite` with `isTransaction`, which Node.js 22.16 added. */
export const HAS_SQLITE = process.versions.node.localeCompare('22.16', 'en', { numeric: true }) >= 0
/** Node.js 22.18 runs a .ts file without a flag. It also has `node:sqlite`. */
export const CAN_STRIP_TYPES = process.versions.node.localeCompare('22.18', 'en', { numeric: true }) >= 0

/** Matches an error with this code. Windows reports the same failures with other codes, so any code matches there. */
export function posixError(code: string): { code: string } {
  return { code: IS_WINDOWS ? expect.any(String) : code }
}

/** Copies the files of an open log as a kill would leave them. On Windows, a held lock file cannot be read. */
export function copyOpenLog(from: string, to: string): void {
  const isUnreadable = (path: string) => IS_WINDOWS && basename(path) === 'lock'
  cpSync(from, to, { recursive: true, filter: path => !isUnreadable(path) })
  if (IS_WINDOWS) writeFileSync(join(to, 'lock'), '')
}

/** Creates a symbolic link to a directory. On Windows it is a junction, which needs no privilege. */
export function linkDirectory(target: string, path: string): void {
  symlinkSync(target, path, 'junction')
}

/** Wine 10 has no junctions. */
export function canLinkDirectories(): boolean {
  return canLink('junction')
}

/** On Windows, a symbolic link to a file needs a privilege or Developer Mode. Wine 10 reports success and creates none. */
export function canLinkFiles(): boolean {
  return canLink('file')
}

function canLink(type: 'file' | 'junction'): boolean {
  if (!IS_WINDOWS) return true
  const directory = tempDirectory('link')
  const link = join(directory, 'link')
  try {
    symlinkSync(join(directory, 'target'), link, type)
    return lstatSync(link).isSymbolicLink()
  } catch {
    return false
  } finally {
    rmSync(directory, { recursive: true })
  }
}
