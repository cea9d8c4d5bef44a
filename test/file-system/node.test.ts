import { rmSync, statSync, symlinkSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { nodeFileSystem as fs } from '../../src/file-system/node.js'
import { fileSystemSuite } from '../contract/file-system-suite.js'
import {
  canLinkDirectories,
  canLinkFiles,
  HAS_FILE_MODES,
  IS_LINUX,
  IS_WINDOWS,
  linkDirectory,
  posixError,
} from '../helpers/platform.js'
import { spawnSync } from '../helpers/sync-process.js'
import { tempDirectory } from '../helpers/temp-directory.js'

fileSystemSuite('nodeFileSystem', { direct: IS_LINUX, links: canLinkDirectories() }, async () => {
  const directory = tempDirectory('fs')
  return {
    fs,
    directory,
    placeOther: async path => linkDirectory(directory, path),
    tearDown: async () => rmSync(directory, { recursive: true }),
  }
})

describe('nodeFileSystem', () => {
  let directory: string
  const at = (name: string) => join(directory, name)

  beforeEach(() => {
    directory = tempDirectory('fs')
  })
  afterEach(() => rmSync(directory, { recursive: true }))

  function run(command: string, ...args: string[]): void {
    const { status, stderr } = spawnSync(command, args, { encoding: 'utf8' })
    expect(stderr).toBe('')
    expect(status).toBe(0)
  }

  // Hardened services often run with umask 0177.
  test.runIf(HAS_FILE_MODES).each([0, 0o177])('creates owner-only files and directories with umask %i', async mask => {
    const umask = process.umask(mask)
    try {
      await (await fs.open(at('file'), 'create')).close()
      await fs.createDirectory(at('directory'))
      await (await fs.lock(at('lock'), 'me'))?.release()
    } finally {
      process.umask(umask)
    }
    expect(statSync(at('file')).mode & 0o777).toBe(0o600)
    expect(statSync(at('directory')).mode & 0o777).toBe(0o700)
    expect(statSync(at('lock')).mode & 0o777).toBe(0o600)
  })

  test.runIf(canLinkFiles())('does not create a file through a dangling symbolic link', async () => {
    symlinkSync(at('target'), at('link'))
    await expect(fs.open(at('link'), 'create')).rejects.toMatchObject(posixError('EEXIST'))
    await expect(fs.lock(at('link'), 'me')).rejects.toMatchObject({ code: 'ELOOP' })
    expect(await fs.list(directory)).toEqual(['link'])
  })

  // Windows has none of these in its file system.
  test.skipIf(IS_WINDOWS)('rejects a FIFO, socket or device without blocking', async () => {
    run('mkfifo', at('pipe'))
    const server = createServer().listen(at('socket'))
    try {
      for (const mode of ['read', 'write'] as const) {
        await expect(fs.open(at('pipe'), mode)).rejects.toMatchObject({ code: 'EINVAL' })
        await expect(fs.open('/dev/null', mode)).rejects.toMatchObject({ code: 'EINVAL' })
        await expect(fs.open(at('socket'), mode)).rejects.toMatchObject({
          code: IS_LINUX ? 'ENXIO' : expect.any(String),
        })
      }
      expect(() => fs.openSync(at('pipe'))).toThrow(expect.objectContaining({ code: 'EINVAL' }))
      expect(await fs.stat(at('pipe'))).toMatchObject({ kind: 'other' })
      if (IS_LINUX) await expect(fs.lock(at('pipe'), 'me')).rejects.toMatchObject({ code: 'WAL_IO' })
    } finally {
      server.close()
    }
  })

  // This test and the next need /proc.
  test.runIf(IS_LINUX)('leaks no descriptors after successful or failed calls', async () => {
    run('mkfifo', at('pipe'))
    const before = (await fs.list('/proc/self/fd')).length
    for (let i = 0; i < 20; i++) {
      await expect(fs.open(at('pipe'), 'read')).rejects.toThrow()
      await expect(fs.open(directory, 'read')).rejects.toThrow()
      expect(() => fs.openSync(directory)).toThrow()
      await fs.syncDirectory(directory)
      const file = await fs.open(at(`${i}`), 'create')
      await Promise.all([file.write(Buffer.from('x'), 0, 1, 0), file.sync(), file.close()])
    }
    expect((await fs.list('/proc/self/fd')).length).toBe(before)
  })

  test.runIf(IS_LINUX)('reports EINVAL if fsync is unsupported', async () => {
    await expect(fs.syncDirectory('/proc')).rejects.toMatchObject({ code: 'EINVAL' })
    const file = await fs.open('/proc/self/status', 'read')
    await expect(file.sync()).rejects.toMatchObject({ code: 'EINVAL', path: '/proc/self/status' })
    await file.close()
  })

  test('can close a file after a call with invalid arguments', async () => {
    const file = await fs.open(at('file'), 'create')
    await expect(file.write(Buffer.alloc(3), 2, 5, 0)).rejects.toThrow(RangeError)
    await expect(file.read(Buffer.alloc(3), 2, 5, 0)).rejects.toThrow(RangeError)
    await file.close()
  })
})
