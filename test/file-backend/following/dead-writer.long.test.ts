import { link, readFile, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { afterEach, describe, expect, it, onTestFinished } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { inspectWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { follow } from '../../../src/file-backend/follow.js'
import { hostName } from '../../../src/file-system/node/this-machine.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { followWal, type Logger, type Wal, type WalOptions } from '../../../src/index.js'
import { systemClock } from '../../../src/util/clock.js'
import { expectToolsAgreeAfterEach } from '../../helpers/agreement.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { closeAfterEach, openBytes } from '../../helpers/open-log.js'
import { copyOpenLog, IS_LINUX, IS_WINDOWS } from '../../helpers/platform.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { until } from '../../helpers/waiting.js'

const track = closeAfterEach()
const verifyAfterTest = expectToolsAgreeAfterEach()

/** A log whose writer was killed after acknowledging `count` entries. The watermark covers only the first. */
async function killedAfter(
  count: number,
  options: WalOptions = {},
  disk: ConstructorParameters<typeof SimulatedFileSystem>[0] = {},
) {
  const fs = new SimulatedFileSystem(disk)
  const wal: Wal<Buffer, string> = await openBytes(fs, options)
  await wal.append('entry 1')
  await new Promise(resolve => setTimeout(resolve, 40)) // Wait for the watermark update.
  const watermark = fs.contents('/log/watermark')
  for (let i = 2; i <= count; i++) await wal.append(`entry ${i}`)
  const killed = fs.kill({ seed: 1 })
  killed.place('/log/watermark', watermark)
  return verifyAfterTest(killed)
}

async function openFollower(fileSystem: FileSystem, logger?: Logger) {
  const options = { fileSystem, pollIntervalMs: 5, ...(logger && { logger }) }
  const wal = await followWal('/log', options)
  track(wal)
  return wal
}

describe('a follower of a log whose writer was killed', () => {
  it.each(['binary', 'ndjson'] as const)('sees all acknowledged entries on open, without writing: %s', async format => {
    const fs = await killedAfter(40, { format })
    const before = fs.contents('/log/watermark')
    const changed: string[] = []
    fs.onOperation = ({ kind }) => changed.push(kind)
    const wal = await openFollower(fs)
    expect(wal.lastIndex).toBe(40)
    expect(String((await wal.get(40)).data)).toBe('entry 40')
    expect(wal.stats().unconfirmedEntries).toBe(0)
    expect([...new Set(changed)].sort()).toEqual(['sync', 'syncDirectory'])
    expect(fs.contents('/log/watermark')).toEqual(before)
  })

  it('sees all acknowledged entries after catchUp()', async () => {
    const fs = new SimulatedFileSystem()
    let current = fs
    const fileSystem = new Proxy({} as FileSystem, { get: (_, name) => Reflect.get(current, name)?.bind?.(current) })
    const writer = await openBytes(fs)
    await writer.append('entry 1')
    const wal = track(await followWal('/log', { fileSystem, pollIntervalMs: 3_600_000 }))
    const watermark = fs.contents('/log/watermark')
    await writer.appendBatch(['a', 'b'])
    current = fs.kill({ seed: 1 })
    current.place('/log/watermark', watermark)
    await wal.catchUp()
    expect(wal.lastIndex).toBe(3)
  })

  it('catches up if it was already running', async () => {
    const fs = new SimulatedFileSystem()
    let current = fs
    const survivingFileSystem = new Proxy({} as FileSystem, {
      get: (_, name) => Reflect.get(current, name)?.bind?.(current),
    })
    const writer = await openBytes(fs)
    await writer.append('entry 1')
    const { wal, log } = await follow('/log', { fileSystem: survivingFileSystem, pollIntervalMs: 5 }, systemClock)
    track(wal)
    const watermark = fs.contents('/log/watermark')
    await Promise.all(Array.from({ length: 50 }, () => writer.append('more')))
    current = verifyAfterTest(fs.kill())
    current.place('/log/watermark', watermark)
    expect(wal.lastIndex).toBeLessThan(51)
    const reported: number[] = []
    wal.on('commit', ({ lastIndex }) => reported.push(lastIndex))
    await until(() => wal.lastIndex === 51)
    expect(reported.at(-1)).toBe(51)
    expect(log.status).toBe('open')
  })

  it('does not expose entries that exist only in the page cache', async () => {
    const fs = await killedAfter(40, {}, { supportsDsync: false })
    const path = (await inspectWal('/log', { fileSystem: fs })).segments.at(-1)!.path
    const file = await fs.open(path, 'write')
    const bytes = fs.contents(path)
    await file.write(bytes, 4096, bytes.length - 4096, 4096)
    fs.failWriteBack(path, { reported: 'nobody' })
    await file.close()
    const wal = await openFollower(fs)
    expect(wal.lastIndex).toBeLessThanOrEqual(40)
    const recovered = await openBytes(fs.crashImage({ seed: 0 }))
    expect(recovered.lastIndex).toBeGreaterThanOrEqual(wal.lastIndex)
    await recovered.close()
  })

  it('reports unconfirmed entries if direct I/O is unavailable', async () => {
    const fs = await killedAfter(40, {}, { supportsDirect: false })
    const { logger, lines } = fakeLogger()
    const wal = await openFollower(fs, logger)
    // Each commit proves that the previous one was synced.
    expect(wal.lastIndex).toBe(39)
    expect(wal.stats().unconfirmedEntries).toBe(1)
    expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([{ unconfirmedEntries: 1 }])
    const { durableIndex, lastIndex } = await inspectWal('/log', { fileSystem: fs })
    expect({ durableIndex, lastIndex }).toEqual({ durableIndex: 39, lastIndex: 40 })
    track(await openBytes(fs))
    await wal.waitForCommit(40)
    expect(wal.stats().unconfirmedEntries).toBe(0)
  })

  it('reports unconfirmed entries if fsync is not permitted', async () => {
    const fs = await killedAfter(40)
    fs.failNth(1, { error: 'EACCES', sticky: true, filter: ({ kind }) => kind === 'sync' })
    const { logger, lines } = fakeLogger()
    const wal = await openFollower(fs, logger)
    expect(wal.lastIndex).toBe(39)
    expect(wal.stats().unconfirmedEntries).toBe(1)
    expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([{ unconfirmedEntries: 1 }])
  })

  it('does not expose a torn commit', async () => {
    const fs = await killedAfter(40)
    const path = (await inspectWal('/log', { fileSystem: fs })).segments.at(-1)!.path
    const bytes = fs.contents(path)
    const at = bytes.indexOf('entry 40')
    bytes[at] = 0
    fs.place(path, bytes)
    const wal = await openFollower(fs)
    expect(wal.lastIndex).toBe(39)
  })

  it('waits for a quiet period if the lock cannot be queried', async () => {
    const fs = await killedAfter(40)
    const withoutIsLocked = new Proxy(fs as FileSystem, {
      get: (_, name) => (name === 'isLocked' ? undefined : Reflect.get(fs, name)?.bind?.(fs)),
    })
    let now = 0
    const clock = { ...systemClock, monotonic: () => now }
    let visibleIndex: number | undefined
    const following = follow('/log', { fileSystem: withoutIsLocked, pollIntervalMs: 5 }, clock).then(({ wal }) => {
      visibleIndex = track(wal).lastIndex
    })
    await pause(50)
    now = 1900
    await pause(700)
    expect(visibleIndex).toBeUndefined()
    now = 10_000
    await following
    expect(visibleIndex).toBe(40)
  })
})

describe('a follower of a file copy of an open log', () => {
  it('finds all entries although the original writer is alive', async () => {
    const base = tempDirectory('copied')
    onTestFinished(() => rm(base, { recursive: true }))
    const writer = track(await openBytes(join(base, 'log'), { sync: 'never' })) // No watermark updates.
    for (let count = 1; count <= 20; count++) await writer.append('written')
    const copy = join(base, 'copy')
    copyOpenLog(writer.directory, copy)
    const wal = track(await followWal(copy))
    // Without direct I/O, the entries are only counted.
    expect(wal.lastIndex + (wal.stats().unconfirmedEntries ?? 0)).toBe(20)
    const { lastIndex, lockedBy } = await inspectWal(copy)
    expect({ lastIndex, lockedBy }).toEqual({ lastIndex: 20 })
  })
})

describe('a follower of a running writer', () => {
  it('sees every entry acknowledged before it was opened', async () => {
    const fs = verifyAfterTest(new SimulatedFileSystem())
    const writer = track(await openBytes(fs))
    for (let count = 1; count <= 20; count++) {
      const index = await writer.append(`entry ${count}`)
      const wal = await openFollower(fs)
      expect(wal.lastIndex).toBeGreaterThanOrEqual(index)
      expect(wal.stats().unconfirmedEntries).toBe(0)
    }
  })

  it('does not read past the watermark', async () => {
    const fs = verifyAfterTest(new SimulatedFileSystem())
    const writer = track(await openBytes(fs, { sync: 'never' }))
    await writer.append('acknowledged, and not synced')
    const { wal, log } = await follow('/log', { fileSystem: fs, pollIntervalMs: 5 }, systemClock)
    track(wal)
    await log.settle()
    expect(wal.lastIndex).toBe(0)
    await writer.sync()
    await wal.waitForCommit(1)
  })
})

describe('isLocked()', () => {
  const directories: string[] = []
  afterEach(async () => {
    for (const directory of directories.splice(0)) await rm(directory, { recursive: true })
  })
  const lockPath = async () => {
    const directory = tempDirectory('locked')
    directories.push(directory)
    return join(directory, 'lock')
  }
  const isLocked = (path: string) => nodeFileSystem.isLocked!(path)
  const owner = (fields: object) => JSON.stringify({ pid: process.pid, host: 'elsewhere', startedAt: 1, ...fields })

  // On Windows the record is in the owner file, which takeLock() writes.
  it.skipIf(IS_WINDOWS)('never causes a concurrent lock attempt to fail', async () => {
    const path = await lockPath()
    await writeFile(path, owner({}))
    let isPolling = true
    let polls = 0
    const polling = (async () => {
      for (; isPolling; polls++) await isLocked(path)
    })()
    // Only Linux has a table of locks. Other systems need a record that names this host.
    const host = IS_LINUX ? 'here' : hostName()
    for (let i = 0; i < 20; i++) {
      const held = await nodeFileSystem.lock(path, owner({ host }))
      expect(held).toBeDefined()
      expect(await isLocked(path)).toBe(true)
      await held?.release()
    }
    isPolling = false
    await polling
    expect(polls).toBeGreaterThan(5)
    expect(await readFile(path, 'utf8')).toBe('')
  })

  it('returns undefined for a custom lock or another host', async () => {
    const path = await lockPath()
    expect(await isLocked(path)).toBeUndefined()
    await writeFile(path, '')
    expect(await isLocked(path)).toBeUndefined()
    await writeFile(path, owner({}))
    expect(await isLocked(path)).toBeUndefined()
  })

  // On Windows, isLocked() tries to open the lock file instead.
  it.skipIf(IS_WINDOWS)('distinguishes the original lock file from a copy', async () => {
    const [path, copy, linked] = [await lockPath(), await lockPath(), await lockPath()]
    const held = await stat(dirname(path))
    const location = { host: hostName(), device: String(held.dev), directory: String(held.ino) }
    await writeFile(path, '')
    const text = owner({ ...location, inode: String((await stat(path)).ino) })
    for (const each of [path, copy]) await writeFile(each, text)
    await link(path, linked)
    await symlink(dirname(path), `${linked}-way`)
    expect(await Promise.all([path, copy, linked, `${linked}-way/lock`].map(isLocked))).toEqual([
      true,
      false,
      true,
      true,
    ])
    await writeFile(path, owner({ ...location, device: '1' })) // A snapshot, or another mount of the same files.
    expect(await isLocked(path)).toBeUndefined()
  })
})
