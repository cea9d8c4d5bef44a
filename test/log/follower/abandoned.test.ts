import { cp, link, mkdtemp, readFile, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { afterEach, describe, expect, it, onTestFinished } from 'vitest'
import { follow } from '../../../src/api/follow.js'
import { hostName } from '../../../src/file-system/node/this-machine.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import type { FileSystem } from '../../../src/file-system/types.js'
import { followWal, inspectWal, type Logger, type Wal, type WalOptions } from '../../../src/index.js'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { systemClock } from '../../../src/util/clock.js'
import { expectToolsAgreeAfterEach } from '../../helpers/agreement.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { closeAfterEach, openBytes } from '../../helpers/open-log.js'
import { until } from '../../helpers/waiting.js'

const keep = closeAfterEach()
const agree = expectToolsAgreeAfterEach()

/** A log whose writer was killed right after it had acknowledged `count` entries: the mark says what it said before them. */
async function killedAfter(
  count: number,
  options: WalOptions = {},
  disk: ConstructorParameters<typeof SimulatedFileSystem>[0] = {},
) {
  const fs = new SimulatedFileSystem(disk)
  const wal: Wal<Buffer, string> = await openBytes(fs, options)
  await wal.append('entry 1')
  await new Promise(resolve => setTimeout(resolve, 40)) // Until the mark says so.
  const mark = fs.contents('/log/watermark')
  for (let i = 2; i <= count; i++) await wal.append(`entry ${i}`)
  const left = fs.kill({ seed: 1 })
  left.place('/log/watermark', mark)
  return agree(left)
}

async function followed(fileSystem: FileSystem, logger?: Logger) {
  const given = { fileSystem, pollIntervalMs: 5, ...(logger && { logger }) }
  const wal = await followWal('/log', given)
  keep(wal)
  return wal
}

describe('a follower of a log whose writer was killed', () => {
  it.each(['binary', 'ndjson'] as const)(
    'shows what was acknowledged, at once, without a byte written: %s',
    async format => {
      const fs = await killedAfter(40, { format })
      const before = fs.contents('/log/watermark')
      const changed: string[] = []
      fs.onOperation = ({ kind }) => changed.push(kind)
      const wal = await followed(fs)
      expect(wal.lastIndex).toBe(40)
      expect(String((await wal.get(40)).data)).toBe('entry 40')
      expect(wal.stats().unconfirmedEntries).toBe(0)
      expect([...new Set(changed)].sort()).toEqual(['sync', 'syncDirectory'])
      expect(fs.contents('/log/watermark')).toEqual(before)
    },
  )

  it('which it was following when that happened', async () => {
    const fs = new SimulatedFileSystem()
    let current = fs
    const outlasting = new Proxy({} as FileSystem, {
      get: (_, name) => Reflect.get(current, name)?.bind?.(current),
    })
    const writer = await openBytes(fs)
    await writer.append('entry 1')
    const { wal, log } = await follow('/log', { fileSystem: outlasting, pollIntervalMs: 5 }, systemClock)
    keep(wal)
    const mark = fs.contents('/log/watermark')
    await Promise.all(Array.from({ length: 50 }, () => writer.append('more')))
    current = agree(fs.kill())
    current.place('/log/watermark', mark)
    expect(wal.lastIndex).toBeLessThan(51)
    const told: number[] = []
    wal.on('commit', ({ lastIndex }) => told.push(lastIndex))
    await until(() => wal.lastIndex === 51)
    expect(told.at(-1)).toBe(51)
    expect(log.status).toBe('open')
  })

  it('shows nothing that only the page cache has', async () => {
    const fs = await killedAfter(40, { io: 'buffered' })
    const path = (await inspectWal('/log', { fileSystem: fs })).segments.at(-1)!.path
    const file = await fs.open(path, 'write')
    const bytes = fs.contents(path)
    await file.write(bytes, 4096, bytes.length - 4096, 4096)
    fs.failWriteBack(path, { reported: 'nobody' })
    await file.close()
    const wal = await followed(fs)
    expect(wal.lastIndex).toBeLessThanOrEqual(40)
    const kept = await openBytes(fs.crashImage({ seed: 0 }))
    expect(kept.lastIndex).toBeGreaterThanOrEqual(wal.lastIndex)
    await kept.close()
  })

  it('stops at what is proven where nothing passes by the page cache, and says so', async () => {
    const fs = await killedAfter(40, {}, { supportsDirect: false })
    const { logger, lines } = fakeLogger()
    const wal = await followed(fs, logger)
    // Each commit proves the one before it.
    expect(wal.lastIndex).toBe(39)
    expect(wal.stats().unconfirmedEntries).toBe(1)
    expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([{ behind: 1 }])
    const { durableIndex, lastIndex } = await inspectWal('/log', { fileSystem: fs })
    expect({ durableIndex, lastIndex }).toEqual({ durableIndex: 39, lastIndex: 40 })
    keep(await openBytes(fs))
    await wal.waitForCommit(40)
    expect(wal.stats().unconfirmedEntries).toBe(0)
  })

  it('stops at what is proven where it may not sync, and says so', async () => {
    const fs = await killedAfter(40)
    fs.failNth(1, { error: 'EACCES', sticky: true, filter: ({ kind }) => kind === 'sync' })
    const { logger, lines } = fakeLogger()
    const wal = await followed(fs, logger)
    expect(wal.lastIndex).toBe(39)
    expect(wal.stats().unconfirmedEntries).toBe(1)
    expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([{ behind: 1 }])
  })

  it('shows no torn commit', async () => {
    const fs = await killedAfter(40)
    const path = (await inspectWal('/log', { fileSystem: fs })).segments.at(-1)!.path
    const bytes = fs.contents(path)
    const at = bytes.indexOf('entry 40')
    bytes[at] = 0
    fs.place(path, bytes)
    const wal = await followed(fs)
    expect(wal.lastIndex).toBe(39)
  })

  it('waits where nobody can tell whether it is gone', async () => {
    const fs = await killedAfter(40)
    const blind = new Proxy(fs as FileSystem, {
      get: (_, name) => (name === 'isLocked' ? undefined : Reflect.get(fs, name)?.bind?.(fs)),
    })
    let now = 0
    const clock = { ...systemClock, monotonic: () => now }
    let shown: number | undefined
    const following = follow('/log', { fileSystem: blind, pollIntervalMs: 5 }, clock).then(({ wal }) => {
      shown = keep(wal).lastIndex
    })
    await pause(50)
    now = 1900
    await pause(700)
    expect(shown).toBeUndefined()
    now = 10_000
    await following
    expect(shown).toBe(40)
  })
})

describe('a follower of a copy that was made while the log was written', () => {
  it('shows all that is in it, while the writer goes on elsewhere', async () => {
    const base = await mkdtemp(join(tmpdir(), 'walrus-copied-'))
    onTestFinished(() => rm(base, { recursive: true }))
    const writer = keep(await openBytes(join(base, 'log'), { sync: 'never' })) // Says nothing of what it has written.
    for (let count = 1; count <= 20; count++) await writer.append('written')
    const copy = join(base, 'copy')
    await cp(writer.directory, copy, { recursive: true })
    const wal = keep(await followWal(copy))
    // Where nothing passes by the page cache it can only say that there is more.
    expect(wal.lastIndex + (wal.stats().unconfirmedEntries ?? 0)).toBe(20)
    const { lastIndex, lockedBy } = await inspectWal(copy)
    expect({ lastIndex, lockedBy }).toEqual({ lastIndex: 20 })
  })
})

describe('a follower beside a living writer', () => {
  it('shows what was acknowledged before it was opened', async () => {
    const fs = agree(new SimulatedFileSystem())
    const writer = keep(await openBytes(fs))
    for (let count = 1; count <= 20; count++) {
      const index = await writer.append(`entry ${count}`)
      const wal = await followed(fs)
      expect(wal.lastIndex).toBeGreaterThanOrEqual(index)
      expect(wal.stats().unconfirmedEntries).toBe(0)
    }
  })

  it('goes by what the writer has published, whatever lies behind it', async () => {
    const fs = agree(new SimulatedFileSystem())
    const writer = keep(await openBytes(fs, { sync: 'never' }))
    await writer.append('acknowledged, and not synced')
    const { wal, log } = await follow('/log', { fileSystem: fs, pollIntervalMs: 5 }, systemClock)
    keep(wal)
    await log.settle()
    expect(wal.lastIndex).toBe(0)
    await writer.sync()
    await wal.waitForCommit(1)
  })
})

describe('asking whether somebody holds the lock', () => {
  const directories: string[] = []
  afterEach(async () => {
    for (const directory of directories.splice(0)) await rm(directory, { recursive: true })
  })
  const lockPath = async () => {
    const directory = await mkdtemp(join(tmpdir(), 'walrus-locked-'))
    directories.push(directory)
    return join(directory, 'lock')
  }
  const isLocked = (path: string) => nodeFileSystem.isLocked!(path)
  const owner = (fields: object) => JSON.stringify({ pid: process.pid, host: 'elsewhere', startedAt: 1, ...fields })

  it('never refuses an opener', async () => {
    const path = await lockPath()
    await writeFile(path, owner({}))
    let asking = true
    let asked = 0
    const asks = (async () => {
      for (; asking; asked++) await isLocked(path)
    })()
    for (let i = 0; i < 20; i++) {
      const held = await nodeFileSystem.lock(path, owner({ host: 'here' }))
      expect(held).toBeDefined()
      expect(await isLocked(path)).toBe(true)
      await held?.release()
    }
    asking = false
    await asks
    expect(asked).toBeGreaterThan(5)
    expect(await readFile(path, 'utf8')).toBe('')
  })

  it('is not answered where nobody can know: a lock of another kind, another machine', async () => {
    const path = await lockPath()
    expect(await isLocked(path)).toBeUndefined()
    await writeFile(path, '')
    expect(await isLocked(path)).toBeUndefined()
    await writeFile(path, owner({}))
    expect(await isLocked(path)).toBeUndefined()
  })

  it.runIf(process.platform === 'linux')('goes by where the text was written, which a copy has too', async () => {
    const [path, copy, linked] = [await lockPath(), await lockPath(), await lockPath()]
    const held = await stat(dirname(path))
    const place = { host: hostName(), device: String(held.dev), directory: String(held.ino) }
    await writeFile(path, '')
    const text = owner({ ...place, inode: String((await stat(path)).ino) })
    for (const each of [path, copy]) await writeFile(each, text)
    await link(path, linked)
    await symlink(dirname(path), `${linked}-way`)
    expect(await Promise.all([path, copy, linked, `${linked}-way/lock`].map(isLocked))).toEqual([
      true,
      false,
      true,
      true,
    ])
    await writeFile(path, owner({ ...place, device: '1' })) // A snapshot, or another mount of the same files.
    expect(await isLocked(path)).toBeUndefined()
  })
})
