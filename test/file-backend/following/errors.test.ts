import { describe, expect, it } from 'vitest'
import type { File, FileSystem } from '../../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { follow } from '../../../src/file-backend/follow.js'
import type { Wal } from '../../../src/index.js'
import { type Clock, systemClock } from '../../../src/util/clock.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, openBytes } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

const track = closeAfterEach()

const write = async (fs: SimulatedFileSystem, directory = '/log') => track(await openBytes(fs, { directory }))

async function openFollower(fileSystem: FileSystem, clock: Clock = systemClock) {
  // Opening waits on the clock until the writer has published its last entries.
  const ticking = setInterval(() => clock instanceof ManualClock && clock.advance(1), 1)
  const found = await follow('/log', { fileSystem, pollIntervalMs: 5 }, clock).finally(() => clearInterval(ticking))
  track(found.wal)
  return found
}

async function fill(wal: Wal<Buffer, string>, count: number): Promise<void> {
  for (let i = 0; i < count; i++) await wal.append(`entry ${wal.lastIndex + 1}`)
}

async function replayAll(wal: { replay(): AsyncIterable<{ data: unknown }> }): Promise<string[]> {
  const found: string[] = []
  for await (const { data } of wal.replay()) found.push(String(data))
  return found
}

/** Simulates a stale page cache: buffered segment reads return a flipped bit. */
function withStaleCache(fs: SimulatedFileSystem, isStale: () => boolean): FileSystem {
  const open = async (path: string, mode: 'read', options?: { direct?: boolean }): Promise<File> => {
    const file = await fs.open(path, mode, options)
    if (options?.direct || !path.endsWith('.wal')) return file
    const read: File['read'] = async (buffer, offset, length, position) => {
      const count = await file.read(buffer, offset, length, position)
      const at = offset + 4096 + 90 - position
      if (isStale() && at >= offset && at < offset + count) buffer[at] = (buffer[at] as number) ^ 1
      return count
    }
    return Object.assign(Object.create(file), {
      read,
      size: () => file.size(),
      close: () => file.close(),
      closeSync: () => file.closeSync(),
    })
  }
  return new Proxy(fs as unknown as FileSystem, {
    get: (_, name) => (name === 'open' ? open : Reflect.get(fs, name)?.bind?.(fs)),
  })
}

describe('a follower that reads a checksum mismatch', () => {
  it('retries the read', async () => {
    const fs = new SimulatedFileSystem()
    await fill(await write(fs), 3)
    let reads = 0
    const { wal } = await openFollower(withStaleCache(fs, () => ++reads <= 2))
    await wal.waitForCommit(3)
    expect(await replayAll(wal)).toEqual(['entry 1', 'entry 2', 'entry 3'])
    expect(reads).toBeGreaterThan(2)
  })

  it('uses direct I/O for the last attempt', async () => {
    const fs = new SimulatedFileSystem()
    await fill(await write(fs), 3)
    const fileSystem = withStaleCache(fs, () => true)
    const { wal } = await openFollower(fileSystem)
    await wal.waitForCommit(3)
    expect(await replayAll(wal)).toEqual(['entry 1', 'entry 2', 'entry 3'])
    const { wal: other } = await openFollower(fileSystem)
    expect((await other.get(1)).data).toEqual(Buffer.from('entry 1'))
  })

  it('reports persistent corruption with its location', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 3)
    const { wal } = await openFollower(fs)
    await wal.waitForCommit(3)
    const path = writer.segments()[0]?.path ?? ''
    const bytes = fs.contents(path)
    bytes[4096 + 90] = (bytes[4096 + 90] as number) ^ 1
    fs.place(path, bytes)
    expect(await walError(replayAll(wal), 'WAL_CORRUPT')).toMatchObject({ segment: path, firstIndex: 2, lastIndex: 3 })
    expect(await walError(wal.get(1), 'WAL_CORRUPT')).toMatchObject({ segment: path, index: 1 })
    expect(wal.status).toBe('open')
  })
})

describe('a follower that cannot read the log', () => {
  it('recovers from a transient error', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 1)
    const { wal } = await openFollower(fs)
    await wal.waitForCommit(1)
    const fault = fs.failNth(1, {
      error: 'EIO',
      sticky: true,
      filter: ({ path, kind }) => kind === 'open' && path === '/log/manifest',
    })
    await until(() => fault.fired > 3)
    expect(wal.status).toBe('open')
    await fill(writer, 1)
    fs.clearFaults()
    await wal.waitForCommit(2)
  })

  it('fails after the retry period and rejects waiting calls', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    const clock = new ManualClock()
    const { wal, log } = await openFollower(fs, clock)
    while (wal.lastIndex < 2) await Promise.all([log.refresh(), turns(1)])
    const failures: unknown[] = []
    wal.on('fail', ({ error }) => failures.push(error))
    const tail = wal.tail(2)
    await tail.next()
    const next = tail.next()
    const waiting = wal.waitForCommit(3)
    for (const promise of [next, waiting]) promise.catch(() => undefined)
    await until(() => tail.caughtUp)
    await turns(5)
    fs.failNth(1, { error: 'EIO', sticky: true, filter: ({ path }) => path === '/log/manifest' })
    await log.refresh()
    clock.advance(10_000)
    await until(() => wal.status === 'failed')
    await walError(next, 'WAL_IO')
    await walError(waiting, 'WAL_IO')
    await until(() => failures.length === 1)
    expect(clock.delays()).toEqual([])
    expect((await wal.get(1)).data).toEqual(Buffer.from('entry 1'))
  })

  it('fails immediately if the directory is replaced by another log', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    const other = await write(fs, '/other')
    await fill(other, 3)
    const { wal, log } = await openFollower(fs)
    await log.refresh()
    await writer.close()
    await fs.rename('/log', '/gone')
    await other.close()
    await fs.rename('/other', '/log')
    await until(() => wal.status === 'failed')
    expect(log.failure).toMatchObject({ code: 'WAL_CORRUPT', kind: 'foreign' })
  })

  it.each([
    ['moved', async (fs: SimulatedFileSystem) => fs.rename('/log', '/gone')],
    ['stripped of its manifest', async (fs: SimulatedFileSystem) => fs.unlink('/log/manifest')],
  ])('fails with WAL_NOT_FOUND after the retry period if the log was %s', async (_how, action) => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    const clock = new ManualClock()
    const { wal, log } = await openFollower(fs, clock)
    await log.refresh()
    await writer.close()
    await action(fs)
    await log.refresh()
    expect(wal.status).toBe('open')
    clock.advance(6000)
    await until(() => wal.status === 'failed')
    expect(log.failure).toMatchObject({ code: 'WAL_NOT_FOUND' })
    expect(log.failure?.message).toMatch(/moved or deleted/)
    expect(log.failure?.message).not.toMatch(/repair/)
  })

  it('fails with WAL_CORRUPT if the files remain inconsistent', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    const older = fs.contents('/log/manifest')
    await writer.close()
    const second = await write(fs)
    await second.rotate()
    await fill(second, 2)
    const clock = new ManualClock()
    const { wal, log } = await openFollower(fs, clock)
    await second.close()
    await log.refresh()
    fs.remove(second.segments().at(-1)!.path)
    fs.place('/log/manifest', older)
    expect(wal.status).toBe('open')
    await log.refresh()
    clock.advance(11 * 60_000)
    await until(() => wal.status === 'failed')
    const openError = await walError(follow('/log', { fileSystem: fs }, systemClock), 'WAL_CORRUPT')
    expect(log.failure).toMatchObject({ code: 'WAL_CORRUPT', kind: 'manifest', message: openError.message })
  })
})

describe('the retry period of a follower', () => {
  async function followClosedLog() {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    await writer.close()
    const clock = new ManualClock()
    const { logger, lines } = fakeLogger()
    const { wal, log } = await follow('/log', { fileSystem: fs, logger }, clock)
    track(wal)

    /** Polls once after `ms`. If `error` is given, reading the manifest fails with it. */
    async function pollAfter(ms: number, error?: 'EIO' | 'EMFILE') {
      fs.clearFaults()
      if (error) fs.failNth(1, { error, sticky: true, filter: ({ path }) => path === '/log/manifest' })
      clock.block(ms)
      await log.refresh()
    }
    const errors = () => lines.filter(({ level }) => level === 'error').map(({ message }) => message)
    return { wal, pollAfter, errors }
  }

  it.each([
    ['a successful poll that finds no change', undefined],
    ['a shortage of descriptors', 'EMFILE'],
  ] as const)('lasts five seconds, and starts again after %s', async (_, between) => {
    const { wal, pollAfter, errors } = await followClosedLog()
    await pollAfter(0, 'EIO')
    await pollAfter(4999, between)
    await pollAfter(0, 'EIO')
    await pollAfter(4999, 'EIO')
    expect(wal.status).toBe('open')
    await pollAfter(1, 'EIO')
    expect(wal.status).toBe('failed')
    expect(errors().filter(message => message?.includes('failed'))).toEqual(['follower failed'])
    await walError(wal.catchUp(), 'WAL_IO')
  })

  it('ends with a failure that unfinished reads still report after close()', async () => {
    const { wal, pollAfter } = await followClosedLog()
    const cursors = [wal.replay(), wal.replay({ reverse: true }), wal.tail({ from: { timestamp: 0 } })]
    for (const ms of [0, 5000]) await pollAfter(ms, 'EIO')
    await wal.close()
    for (const cursor of cursors) await walError(cursor.toArray(), 'WAL_IO')
  })

  it('does not limit a shortage of descriptors, which is logged once for every five seconds that it lasts', async () => {
    const { wal, pollAfter, errors } = await followClosedLog()
    for (const ms of [0, 4999, 1, 4999, 1]) await pollAfter(ms, 'EMFILE')
    await pollAfter(0)
    await pollAfter(60_000, 'EMFILE')
    expect(wal.status).toBe('open')
    expect(errors()).toEqual(Array(2).fill('cannot read the followed log, retrying'))
  })

  it('does not apply to a copy that diverges from the entries that the follower has exposed', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 1)
    await writer.backup('/copy')
    await writer.close()
    for (const directory of ['/log', '/copy']) {
      await using reopened = await write(fs, directory)
      await reopened.append(directory)
    }
    const { wal, log } = await follow('/log', { fileSystem: fs }, new ManualClock())
    track(wal)
    await fs.rename('/log', '/gone')
    await fs.rename('/copy', '/log')
    await log.refresh()
    expect(log.failure).toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after' })
  })
})

describe('a follower that cannot open a segment', () => {
  it.each([
    ['EMFILE', 'a tail', 'entry 1'],
    ['EMFILE', 'a replay', 'WAL_IO'],
    ['EIO', 'a tail', 'WAL_IO'],
  ] as const)('because of a passing %s answers %s with %s', async (error, reader, expected) => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 1)
    const sealed = await writer.rotate()
    await writer.close()
    const clock = new ManualClock()
    const { wal } = await openFollower(fs, clock)
    fs.failNth(1, { error, sticky: true, filter: ({ path }) => path === sealed!.path })
    const outcome = (reader === 'a tail' ? wal.tail() : wal.replay()).next().then(
      ({ value }) => String(value!.data),
      ({ code }) => code,
    )
    await turns(20)
    fs.clearFaults()
    clock.advance(100)
    expect(await outcome).toBe(expected)
  })
})

describe('a follower with stale directory listings', () => {
  /** Serves a cached listing between `freeze()` and `catchUp()`. With `isByName`, lookups remain accurate. */
  function withStaleListing(fs: SimulatedFileSystem, isByName: boolean) {
    let stale: string[] | undefined
    const state = { late: false }
    const fileSystem = new Proxy(fs as unknown as FileSystem, {
      get: (_, name) => {
        if (name === 'list' && state.late) return async (path: string) => (stale ??= await fs.list(path))
        if (name === 'stat' && state.late && !isByName) return async () => undefined
        const isHidden = (path: string) => !stale!.some(listed => path.endsWith(listed))
        if (name === 'openSync' && state.late && !isByName)
          return (path: string) => fs.openSync(isHidden(path) ? `${path}.hidden` : path)
        return Reflect.get(fs, name)?.bind?.(fs)
      },
    })
    const freeze = async () => {
      stale = await fs.list('/log')
      state.late = true
    }
    return { fileSystem, freeze, catchUp: () => (state.late = false) }
  }

  it('finds the next segment by its exact name', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    const { fileSystem, freeze } = withStaleListing(fs, true)
    const { wal } = await openFollower(fileSystem)
    await freeze()
    await writer.rotate()
    await fill(writer, 2)
    await wal.waitForCommit(4)
    expect(await replayAll(wal)).toEqual(['entry 1', 'entry 2', 'entry 3', 'entry 4'])
  })

  it('warns once and retries for minutes', async () => {
    const fs = new SimulatedFileSystem()
    const writer = await write(fs)
    await fill(writer, 2)
    const { fileSystem, freeze, catchUp } = withStaleListing(fs, false)
    let ahead = 0
    const clock = { ...systemClock, monotonic: () => systemClock.monotonic() + ahead }
    const { logger, lines } = fakeLogger()
    const { wal, log } = await follow('/log', { fileSystem, pollIntervalMs: 5, logger }, clock)
    track(wal)
    await freeze()
    await writer.rotate()
    await writer.rotate()
    await fill(writer, 2)
    for (let i = 0; i < 5; i++) {
      await log.refresh()
      ahead += 60_000
    }
    expect(wal.status).toBe('open')
    expect(String((await wal.get(2)).data)).toBe('entry 2')
    expect(lines.filter(({ message }) => message?.includes('waiting for new'))).toMatchObject([{ level: 'info' }])
    expect(JSON.stringify(lines.map(({ message }) => message))).not.toMatch(/repair/i)
    catchUp()
    await wal.waitForCommit(4)
  })
})
