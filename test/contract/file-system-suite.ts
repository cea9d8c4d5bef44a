import { normalize } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import type { File, FileSystem } from '../../src/common/backend/file-system.js'
import { lockOwnerText, readLockOwner } from '../../src/file-system/lock/record.js'
import { IS_WINDOWS, posixError } from '../helpers/platform.js'

/** WebAssembly memory is the only page-aligned allocation in Node. @types/node does not declare it. */
function alignedBuffer(): Buffer {
  type Memory = new (size: { initial: number; maximum: number }) => { buffer: ArrayBuffer }
  const { Memory } = Reflect.get(globalThis, 'WebAssembly') as { Memory: Memory }
  return Buffer.from(new Memory({ initial: 1, maximum: 1 }).buffer)
}

/** A file system under test, with an empty directory. */
export interface Fixture {
  fs: FileSystem
  directory: string
  /** Creates something that is neither a file nor a directory. */
  placeOther(path: string): Promise<void>
  tearDown(): Promise<void>
}

/** Behavior that may differ between implementations. */
export interface Supports {
  direct: boolean
  /** Whether `placeOther` works. Default: true. */
  links?: boolean
}

/** The contract of FileSystem. Each implementation's test file runs it. */
export function fileSystemSuite(name: string, supports: Supports, setUp: () => Promise<Fixture>): void {
  const testWithLinks = test.runIf(supports.links !== false)
  describe(`FileSystem contract: ${name}`, () => {
    let fixture: Fixture
    let fs: FileSystem
    const at = (file: string) => `${fixture.directory}/${file}`
    const bytes = (text: string) => Buffer.from(text)

    beforeEach(async () => {
      fixture = await setUp()
      fs = fixture.fs
    })
    afterEach(() => fixture.tearDown())

    async function created(file: string, text = ''): Promise<File> {
      const handle = await fs.open(at(file), 'create')
      if (text) expect(await handle.write(bytes(text), 0, text.length, 0)).toBe(text.length)
      return handle
    }

    async function readText(file: File): Promise<string> {
      const buffer = Buffer.alloc(100)
      return buffer.toString('utf8', 0, await file.read(buffer, 0, 100, 0))
    }

    async function textAt(path: string): Promise<string> {
      const file = await fs.open(path, 'read')
      const text = await readText(file)
      await file.close()
      return text
    }

    test('reads and writes at any buffer offset and file position', async () => {
      const file = await created('a', 'hello world')
      const buffer = Buffer.from('..........')
      expect(await file.read(buffer, 2, 5, 6)).toBe(5)
      expect(buffer.toString()).toBe('..world...')
      expect(await file.write(bytes('xxEARTHxx'), 2, 5, 6)).toBe(5)
      await file.sync()
      expect(await readText(file)).toBe('hello EARTH')
      expect(await file.size()).toBe(11)
      await file.close()
    })

    test('stops reading at the end of the file', async () => {
      const file = await created('a', 'abc')
      const buffer = Buffer.alloc(10)
      expect(await file.read(buffer, 0, 10, 1)).toBe(2)
      expect(await file.read(buffer, 0, 10, 3)).toBe(0)
      expect(await file.read(buffer, 0, 10, 1000)).toBe(0)
      await file.close()
    })

    test('writes several buffers consecutively', async () => {
      const file = await created('a', '0123456789')
      expect(await file.writev?.([bytes('ab'), bytes(''), bytes('cde')], 3)).toBe(5)
      expect(await readText(file)).toBe('012abcde89')
      await file.close()
      await expect(file.writev?.([bytes('x')], 0)).rejects.toMatchObject({ code: 'EBADF' })
    })

    test('does not extend the file for an empty write', async () => {
      const file = await created('a')
      expect(await file.write(bytes(''), 0, 0, 100)).toBe(0)
      expect(await file.size()).toBe(0)
      await file.close()
    })

    test('reads a hole as zeros', async () => {
      const file = await created('a', 'abc')
      await file.write(bytes('z'), 0, 1, 10_000)
      expect(await file.size()).toBe(10_001)
      const buffer = Buffer.alloc(10_001, 1)
      expect(await file.read(buffer, 0, 10_001, 0)).toBe(10_001)
      expect(buffer.subarray(3, 10_000).every(byte => byte === 0)).toBe(true)
      expect(buffer[10_000]).toBe(0x7a)
      await file.close()
    })

    test('shortens or zero-extends a file with truncate', async () => {
      const file = await created('a', 'abcdef')
      await file.truncate(2)
      expect(await readText(file)).toBe('ab')
      await file.truncate(4)
      expect(await readText(file)).toBe('ab\0\0')
      await file.close()
    })

    test('reads asynchronous writes with openSync and readSync', async () => {
      const file = await created('a', 'abc')
      const reader = fs.openSync(at('a'))
      const buffer = Buffer.alloc(3)
      expect(reader.readSync(buffer, 0, 3, 0)).toBe(3)
      expect(buffer.toString()).toBe('abc')
      expect(file.readSync(buffer, 0, 2, 1)).toBe(2)
      expect(buffer.toString()).toBe('bcc')
      await reader.close()
      await file.close()
      expect(() => fs.openSync(at('missing'))).toThrow(expect.objectContaining({ code: 'ENOENT' }))
      expect(() => fs.openSync(fixture.directory)).toThrow(expect.objectContaining({ code: 'EISDIR' }))
    })

    test('applies blocking writes immediately and rejects them on closed or read-only files', async () => {
      const file = await created('a', 'abcdef')
      expect(file.writeSync!(bytes('xYZx'), 1, 2, 2)).toBe(2)
      expect(await readText(file)).toBe('abYZef')
      const again = fs.openSync(at('a'), 'write')
      expect([again.writeSync!(bytes('q'), 0, 1, 0), await readText(file)]).toEqual([1, 'qbYZef'])
      again.closeSync()
      const reader = fs.openSync(at('a'))
      expect(() => reader.writeSync!(bytes('q'), 0, 1, 0)).toThrow(expect.objectContaining({ code: 'EBADF' }))
      reader.closeSync()
      await file.close()
      expect(() => file.writeSync!(bytes('q'), 0, 1, 0)).toThrow(expect.objectContaining({ code: 'EBADF' }))
      expect(await textAt(at('a'))).toBe('qbYZef')
      expect(() => fs.openSync(at('missing'), 'write')).toThrow(expect.objectContaining({ code: 'ENOENT' }))
    })

    test('requires a new path for create and an existing one for read and write', async () => {
      await (await created('a', 'old')).close()
      await expect(fs.open(at('a'), 'create')).rejects.toMatchObject({
        code: 'EEXIST',
        errno: IS_WINDOWS ? expect.any(Number) : -17,
      })
      await expect(fs.open(at('b'), 'read')).rejects.toMatchObject({
        code: 'ENOENT',
        errno: IS_WINDOWS ? expect.any(Number) : -2,
      })
      await expect(fs.open(at('b'), 'write')).rejects.toMatchObject({ code: 'ENOENT' })
      await expect(fs.open(at('no/b'), 'create')).rejects.toMatchObject({ code: 'ENOENT' })
      await expect(fs.open(at('a/b'), 'create')).rejects.toMatchObject(posixError('ENOTDIR'))
      const file = await fs.open(at('a'), 'write')
      await file.write(bytes('new'), 0, 3, 0)
      expect(file.path).toBe(at('a'))
      await file.close()
      expect(await textAt(at('a'))).toBe('new')
    })

    test('rejects writes to a read-only file', async () => {
      await (await created('a', 'abc')).close()
      const file = await fs.open(at('a'), 'read')
      await expect(file.write(bytes('x'), 0, 1, 0)).rejects.toMatchObject({ code: 'EBADF' })
      await expect(file.truncate(0)).rejects.toMatchObject(posixError('EINVAL'))
      await file.close()
      expect(await textAt(at('a'))).toBe('abc')
    })

    testWithLinks('opens only regular files', async () => {
      await fixture.placeOther(at('link'))
      await expect(fs.open(at('link'), 'read')).rejects.toMatchObject({ code: 'ELOOP' })
      await expect(fs.open(at('link'), 'write')).rejects.toMatchObject({ code: 'ELOOP' })
      await expect(fs.open(at('link'), 'create')).rejects.toMatchObject(posixError('EEXIST'))
      await expect(fs.open(fixture.directory, 'read')).rejects.toMatchObject({ code: 'EISDIR' })
      await expect(fs.open(fixture.directory, 'write')).rejects.toMatchObject({ code: 'EISDIR' })
    })

    testWithLinks('reports type and size without following links', async () => {
      await (await created('a', 'abc')).close()
      await fixture.placeOther(at('link'))
      expect(await fs.stat(at('a'))).toEqual({ kind: 'file', size: 3 })
      expect(await fs.stat(fixture.directory)).toMatchObject({ kind: 'directory' })
      expect(await fs.stat(at('link'))).toMatchObject({ kind: 'other' })
      expect(await fs.stat(at('b'))).toBeUndefined()
      expect(await fs.stat(at('no/b'))).toBeUndefined()
      // Windows reports a path below a file as missing.
      if (!IS_WINDOWS) await expect(fs.stat(at('a/b'))).rejects.toMatchObject({ code: 'ENOTDIR' })
    })

    test('creates and lists directories', async () => {
      await fs.createDirectory(at('d'))
      await (await created('d/b[1]')).close()
      await (await created('a')).close()
      expect((await fs.list(fixture.directory)).sort()).toEqual(['a', 'd'])
      expect(await fs.list(at('d'))).toEqual(['b[1]'])
      await expect(fs.createDirectory(at('d'))).rejects.toMatchObject({ code: 'EEXIST' })
      await expect(fs.createDirectory(at('no/d'))).rejects.toMatchObject({ code: 'ENOENT' })
      await expect(fs.list(at('no'))).rejects.toMatchObject({ code: 'ENOENT' })
      await expect(fs.list(at('a'))).rejects.toMatchObject({ code: 'ENOTDIR' })
    })

    test('replaces the target on rename and keeps open files valid', async () => {
      const file = await created('a', 'new')
      await (await created('b', 'old')).close()
      await fs.rename(at('a'), at('b'))
      expect(await fs.list(fixture.directory)).toEqual(['b'])
      await file.write(bytes('!'), 0, 1, 3)
      await file.close()
      expect(await textAt(at('b'))).toBe('new!')
      await expect(fs.rename(at('a'), at('c'))).rejects.toMatchObject({ code: 'ENOENT' })
    })

    test('renames a directory with its contents', async () => {
      await fs.createDirectory(at('d.tmp'))
      await (await created('d.tmp/a', 'abc')).close()
      await fs.rename(at('d.tmp'), at('d'))
      expect(await textAt(at('d/a'))).toBe('abc')
      await (await created('f')).close()
      await expect(fs.rename(at('f'), at('d'))).rejects.toMatchObject(posixError('EISDIR'))
      await fs.createDirectory(at('e'))
      await expect(fs.rename(at('e'), at('d'))).rejects.toMatchObject(posixError('ENOTEMPTY'))
      // Windows lets a directory replace a file.
      if (!IS_WINDOWS) await expect(fs.rename(at('e'), at('f'))).rejects.toMatchObject({ code: 'ENOTDIR' })
    })

    test('keeps an unlinked file usable while it is open', async () => {
      const file = await created('a', 'abc')
      await fs.unlink(at('a'))
      expect(await fs.stat(at('a'))).toBeUndefined()
      await fs.syncDirectory(fixture.directory)
      expect(await readText(file)).toBe('abc')
      await file.write(bytes('d'), 0, 1, 3)
      await file.sync()
      expect(await readText(file)).toBe('abcd')
      await file.close()
      await expect(fs.unlink(at('a'))).rejects.toMatchObject({ code: 'ENOENT' })
    })

    test('shares contents between hard links', async () => {
      const file = await created('a', 'abc')
      await fs.link(at('a'), at('b'))
      await file.write(bytes('X'), 0, 1, 0)
      await file.close()
      await fs.rename(at('a'), at('b'))
      expect((await fs.list(fixture.directory)).sort()).toEqual(['a', 'b'])
      await fs.unlink(at('a'))
      expect(await textAt(at('b'))).toBe('Xbc')
      await expect(fs.link(at('b'), at('b'))).rejects.toMatchObject({ code: 'EEXIST' })
      await expect(fs.link(at('a'), at('c'))).rejects.toMatchObject({ code: 'ENOENT' })
    })

    // Windows cannot sync directories.
    test.skipIf(IS_WINDOWS)('rejects syncDirectory for anything but a directory', async () => {
      await (await created('a')).close()
      await fs.syncDirectory(fixture.directory)
      await expect(fs.syncDirectory(at('no'))).rejects.toMatchObject({ code: 'ENOENT' })
      await expect(fs.syncDirectory(at('a'))).rejects.toMatchObject({ code: 'ENOTDIR' })
    })

    test('waits for calls in flight on close and rejects later calls', async () => {
      const file = await created('a')
      const order: string[] = []
      const write = file.write(bytes('abc'), 0, 3, 0).then(() => order.push('write'))
      const sync = file.sync().then(() => order.push('sync'))
      const close = file.close().then(() => order.push('close'))
      const buffer = Buffer.alloc(3)
      // Calls are rejected as soon as close() has been called.
      await expect(file.write(bytes('XYZ'), 0, 3, 0)).rejects.toMatchObject({ code: 'EBADF', errno: -9 })
      await Promise.all([write, sync, close])
      expect(order.at(-1)).toBe('close')
      const successor = await created('b', 'mine')
      await expect(file.write(bytes('XYZ'), 0, 3, 0)).rejects.toMatchObject({ code: 'EBADF' })
      await expect(file.read(buffer, 0, 3, 0)).rejects.toMatchObject({ code: 'EBADF' })
      await expect(file.sync()).rejects.toMatchObject({ code: 'EBADF' })
      await expect(file.truncate(0)).rejects.toMatchObject({ code: 'EBADF' })
      await expect(file.size()).rejects.toMatchObject({ code: 'EBADF' })
      expect(() => file.readSync(buffer, 0, 3, 0)).toThrow(expect.objectContaining({ code: 'EBADF' }))
      expect(await readText(successor)).toBe('mine')
      expect(await textAt(at('a'))).toBe('abc')
      await successor.close()
    })

    test('allows closing twice', async () => {
      const file = await created('a')
      await Promise.all([file.close(), file.close()])
      await file.close()
    })

    test('includes the path in errors', async () => {
      const file = await created('a')
      await file.close()
      await expect(file.sync()).rejects.toMatchObject({ path: at('a') })
      // Node.js converts the separators on Windows.
      const path = expect.toBeOneOf([at('b'), normalize(at('b'))])
      await expect(fs.open(at('b'), 'read')).rejects.toMatchObject({ path })
    })

    test('grants the lock to one holder at a time and stores its record', async () => {
      const owner = { pid: 1234, host: 'here', startedAt: 5.5 }
      const lock = await fs.lock(at('lock'), lockOwnerText(owner))
      expect(lock).toBeDefined()
      expect(await fs.lock(at('lock'), 'me too')).toBeUndefined()
      // On Windows, a lock file cannot be read while it is held.
      if (!IS_WINDOWS) expect(await readLockOwner(fs, at('lock'))).toEqual(owner)
      await lock?.release()
      await lock?.release()
      const next = await fs.lock(at('lock'), '{}')
      expect(next).toBeDefined()
      if (!IS_WINDOWS) expect(await textAt(at('lock'))).toBe('{}')
      await next?.release()
      expect(await textAt(at('lock'))).toBe('')
    })

    test('grants one of several concurrent lock requests', async () => {
      const locks = await Promise.all(Array.from({ length: 8 }, () => fs.lock(at('lock'), 'x')))
      const held = locks.filter(lock => lock !== undefined)
      expect(held).toHaveLength(1)
      await held[0]?.release()
    })

    testWithLinks('does not lock a symbolic link', async () => {
      await fixture.placeOther(at('lock'))
      await expect(fs.lock(at('lock'), 'x')).rejects.toMatchObject(posixError('ELOOP'))
    })

    test('reports no owner for an incomplete lock record', async () => {
      for (const text of ['', '{"pid":1', '[]', 'null', '{"pid":"1","host":"h","startedAt":1}']) {
        const file = await created('lock', text)
        expect(await readLockOwner(fs, at('lock'))).toBeUndefined()
        await file.close()
        await fs.unlink(at('lock'))
      }
      expect(await readLockOwner(fs, at('lock'))).toBeUndefined()
    })

    test('writes unaligned data with dsync', async () => {
      const file = await fs.open(at('a'), 'create', { dsync: true })
      expect(await file.write(Buffer.from('..abc'), 2, 3, 0)).toBe(3)
      expect(await file.writev?.([Buffer.from('de'), Buffer.from('f')], 3)).toBe(3)
      const found = Buffer.alloc(10)
      expect(found.toString('latin1', 0, await file.read(found, 0, 10, 0))).toBe('abcdef')
      await file.close()
    })

    test.runIf(supports.direct)('reads full blocks with direct I/O', async () => {
      const file = await fs.open(at('a'), 'create')
      await file.write(Buffer.alloc(8192, 'w'), 0, 8192, 4096)
      await file.close()
      const reader = await fs.open(at('a'), 'read', { direct: true })
      const read = alignedBuffer()
      expect(await reader.read(read, 4096, 4096, 8192)).toBe(4096)
      expect(read.subarray(4096, 8192).equals(Buffer.alloc(4096, 'w'))).toBe(true)
      await reader.close()
    })
  })
}
