import { statSync } from 'node:fs'
import { resolve } from 'node:path'
import type { File } from '../../src/common/backend/file-system.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { withOverrides } from '../../src/util/overrides.js'

export const BLOCK = 4096

/** How many bytes of a read succeed, or -1 if it fails. */
type ReadFault = (read: { file: File; position: number; length: number; direct: boolean }) => number

/** Makes reads of the real file system fail with EIO, also those of the CLI. Returns a function that ends that. */
export function failReads(fault: ReadFault): () => void {
  const { open, openSync } = nodeFileSystem
  const wrap = (file: File, direct: boolean) => {
    const readable = (length: number, position: number) => {
      const count = fault({ file, position, length, direct })
      if (count >= 0) return count
      throw Object.assign(new Error('EIO: i/o error, read'), { code: 'EIO', errno: -5, syscall: 'read' })
    }
    return withOverrides(file, {
      read: async (buffer, offset, length, at) => file.read(buffer, offset, readable(length, at), at),
      readSync: (buffer, offset, length, at) => file.readSync(buffer, offset, readable(length, at), at),
    })
  }
  nodeFileSystem.open = async (path, mode, options) =>
    wrap(await open.call(nodeFileSystem, path, mode, options), options?.direct ?? false)
  nodeFileSystem.openSync = (path, mode) => wrap(openSync.call(nodeFileSystem, path, mode), false)
  return () => void Object.assign(nodeFileSystem, { open, openSync })
}

/**
 * Makes the block around `offset` unreadable in the way of Linux: a buffered read is short up to the block and then fails,
 * and a direct read fails whole.
 */
export function badSector(path: string, offset: number): () => void {
  const { ino } = statSync(path, { bigint: true })
  const start = offset - (offset % BLOCK)
  return failReads(({ file, position, length, direct }) => {
    if (position + length <= start || position >= start + BLOCK || file.identify!().inode !== ino) return length
    return direct || position >= start ? -1 : start - position
  })
}

/** Makes every open and stat of a file fail with EIO, as a damaged inode does. Returns a function that ends that. */
export function badInode(path: string): () => void {
  const { open, openSync, stat } = nodeFileSystem
  const bad = resolve(path)
  const check = (path: string, syscall: string) => {
    if (path === bad) throw Object.assign(new Error(`EIO: i/o error, ${syscall}`), { code: 'EIO', errno: -5, syscall })
    return path
  }
  nodeFileSystem.open = async (path, ...rest) => open.call(nodeFileSystem, check(path, 'open'), ...rest)
  nodeFileSystem.openSync = (path, mode) => openSync.call(nodeFileSystem, check(path, 'open'), mode)
  nodeFileSystem.stat = async path => stat.call(nodeFileSystem, check(path, 'lstat'))
  return () => void Object.assign(nodeFileSystem, { open, openSync, stat })
}
