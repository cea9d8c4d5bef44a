import { chmodSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { directoryStore, restoreWal, shipWal } from '../../../src/extensions/ship/index.js'
import { nodeFileSystem as fs } from '../../../src/file-system/node.js'
import { Mount, Writer } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { openBytes } from '../../helpers/open-log.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

requireRoot('mount')

let directory: string
beforeEach(() => {
  directory = tempDirectory('places')
})
afterEach(() => rmSync(directory, { recursive: true, force: true }))

describe('an unusable log path', () => {
  it('fails with WAL_IO for a regular file', async () => {
    const path = join(directory, 'file')
    writeFileSync(path, 'unrelated')
    await expect(openBytes(path)).rejects.toMatchObject({
      code: 'WAL_IO',
      message: expect.stringContaining('not a directory'),
    })
    await expect(openBytes(join(path, 'below'))).rejects.toMatchObject({ code: 'WAL_IO' })
  })

  it('fails with EACCES for a directory of another user', async () => {
    const path = join(directory, 'private')
    mkdirSync(path, { mode: 0o700 })
    chmodSync(directory, 0o755)
    const library = JSON.stringify(new URL('../../../dist/index.js', import.meta.url).href)
    // Load the library before dropping privileges, since that user may not read it.
    const program = `import(${library}).then(async ({ openWal }) => {
      const { inspectWal } = await import(new URL('admin.js', ${library}))
      await inspectWal(process.argv[1]).catch(() => undefined)
      process.setgroups([])
      process.setgid(65534)
      process.setuid(65534)
      return openWal(process.argv[1])
    }).catch(error => console.log(error.code, error.cause.code))`
    const output = execFileSync(process.execPath, ['-e', program, path]).toString()
    expect(output.trim()).toBe('WAL_IO EACCES')
  })

  it('fails with EROFS on a read-only mount', async () => {
    const disk = Mount.memory('2m')
    try {
      const log = `${disk.path}/log`
      const writer = new Writer(log, { entries: 3 })
      await writer.ended()
      execFileSync('mount', ['-o', 'remount,ro', disk.path])
      await expect(openBytes(log)).rejects.toMatchObject({ code: 'WAL_IO', cause: { code: 'EROFS' } })
      await expect(openBytes(`${disk.path}/other`)).rejects.toMatchObject({ code: 'WAL_IO', cause: { code: 'EROFS' } })
    } finally {
      await disk.remove()
    }
  })
})

describe('a mount point', () => {
  it('is rejected as a restore target before anything is downloaded', async () => {
    const disk = Mount.memory('2m')
    try {
      const wal = await openBytes(join(directory, 'log'))
      await wal.append('one')
      mkdirSync(join(directory, 'archive'))
      const store = directoryStore(join(directory, 'archive'))
      const shipper = await shipWal(wal, store)
      await shipper.flush()
      await shipper.close()
      await wal.close()
      const progress: unknown[] = []
      const restoring = restoreWal(store, disk.path, { onProgress: done => progress.push(done) })
      await expect(restoring).rejects.toMatchObject({
        code: 'WAL_IO',
        message: expect.stringContaining('is a mount point'),
      })
      expect(progress).toEqual([])
      expect((await restoreWal(store, join(disk.path, 'log'))).lastIndex).toBe(1)
    } finally {
      await disk.remove()
    }
  })
})

describe('a mount point whose parent does not support fsync', () => {
  it('can hold a log, checkpoints and an archive', async () => {
    // Like squashfs, proc cannot fsync a directory.
    const below = join(directory, 'proc')
    const disk = join(below, 'tty')
    mkdirSync(below)
    execFileSync('mount', ['-t', 'proc', 'proc', below])
    execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', disk])
    try {
      const wal = await openBytes(disk)
      await wal.append('one')
      const consumer = wal.consumer('view', { directory: disk })
      await consumer.checkpoint(1)
      await wal.close()
      await directoryStore(disk).putIfAbsent('object', Buffer.from('bytes'))
      expect(readdirSync(disk)).toEqual(expect.arrayContaining(['manifest', 'object', 'view']))
    } finally {
      execFileSync('umount', [disk])
      execFileSync('umount', [below])
    }
  })
})

it('reports EINVAL if direct I/O is unsupported', async () => {
  const path = join(directory, 'file')
  execFileSync('mount', ['-t', 'ramfs', 'ramfs', directory])
  try {
    await (await fs.open(path, 'create')).close()
    await expect(fs.open(path, 'read', { direct: true })).rejects.toMatchObject({ code: 'EINVAL' })
  } finally {
    execFileSync('umount', [directory])
  }
})
