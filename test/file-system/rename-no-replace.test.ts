import { expect, test } from 'vitest'
import type { FileSystem, Identity } from '../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { renameNoReplace } from '../../src/file-system/rename-no-replace.js'

/** Simulates a FUSE mount that gives each hard link its own inode number, which a rename preserves. */
function withSyntheticInodes(inner: SimulatedFileSystem): FileSystem {
  const inodes = new Map<string, bigint>()
  let next = 1n
  const inodeOf = (path: string) => {
    if (!inodes.has(path)) inodes.set(path, next++)
    return inodes.get(path)!
  }
  const own: Partial<FileSystem> = {
    isFuse: () => true,
    identify: async paths =>
      paths.map(
        path => ({ device: 1n, inode: inodeOf(path), links: 1n, size: 0, kind: 'file' }) as unknown as Identity,
      ),
    async rename(from, to) {
      inodes.set(to, inodeOf(from))
      await inner.rename(from, to)
    },
  }
  return new Proxy(inner as FileSystem, {
    get(target, key) {
      const value = own[key as keyof FileSystem] ?? target[key as keyof FileSystem]
      return typeof value === 'function' && !(key in own) ? value.bind(target) : value
    },
  })
}

test('preserves the inode number on a mount that renumbers hard links', async () => {
  const inner = new SimulatedFileSystem()
  await inner.createDirectory('/log')
  const fs = withSyntheticInodes(inner)
  inner.place('/log/a.tmp', Buffer.from('content'))
  const [open] = await fs.identify!(['/log/a.tmp'])
  await renameNoReplace(fs, '/log/a.tmp', '/log/a')
  const [named] = await fs.identify!(['/log/a'])
  expect(named!.inode).toBe(open!.inode)
  expect(await inner.list('/log')).toEqual(['a'])
  expect(inner.contents('/log/a').toString()).toBe('content')
})

test('does not overwrite the target on a mount that renumbers hard links', async () => {
  const inner = new SimulatedFileSystem()
  await inner.createDirectory('/log')
  inner.place('/log/a.tmp', Buffer.from('content'))
  inner.place('/log/a', Buffer.from('of another log'))
  await expect(renameNoReplace(withSyntheticInodes(inner), '/log/a.tmp', '/log/a')).rejects.toMatchObject({
    code: 'EEXIST',
  })
  expect(inner.contents('/log/a').toString()).toBe('of another log')
})

test('propagates link errors other than missing hard link support', async () => {
  const fs = new SimulatedFileSystem()
  await fs.createDirectory('/log')
  fs.place('/log/a.tmp', Buffer.from('content'))
  fs.failNth(1, { error: 'EIO', filter: ({ kind }) => kind === 'link' })
  await expect(renameNoReplace(fs, '/log/a.tmp', '/log/a')).rejects.toMatchObject({ code: 'EIO' })
  expect(await fs.list('/log')).toEqual(['a.tmp'])
})

test('does not overwrite the target if hard links are unsupported', async () => {
  const fs = new SimulatedFileSystem()
  await fs.createDirectory('/log')
  fs.place('/log/a.tmp', Buffer.from('content'))
  fs.place('/log/a', Buffer.from('of another log'))
  fs.failNth(1, { error: 'EPERM', filter: ({ kind }) => kind === 'link' })
  await expect(renameNoReplace(fs, '/log/a.tmp', '/log/a')).rejects.toMatchObject({ code: 'EEXIST' })
  expect(fs.contents('/log/a').toString()).toBe('of another log')
})
