import { rm } from 'node:fs/promises'
import { Writable } from 'node:stream'
import { pino } from 'pino'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { DiskSwitch } from '../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, type Logger, text } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'

let directory: string
beforeEach(() => {
  directory = tempDirectory('logging')
})
afterEach(() => rm(directory, { recursive: true }))

describe('the logger receives', () => {
  it('open, commit, rotation, removal, truncation and close', async () => {
    const { logger, lines } = fakeLogger()
    const wal = await openLog(directory, { logger })
    await wal.appendBatch(['a', 'b', 'c'])
    await wal.rotate()
    await wal.append('d')
    await wal.truncateBefore(4)
    await wal.close()
    const at = { directory: wal.directory }
    const sealed = { segment: 1, firstIndex: 1, lastIndex: 3 }
    expect(lines).toMatchObject([
      { ...at, level: 'info', message: 'log opened', firstIndex: 1, lastIndex: 0, segments: 1, encoding: 'text' },
      { ...at, level: 'debug', message: 'committed', firstIndex: 1, lastIndex: 3, durationMs: expect.any(Number) },
      { ...at, level: 'info', message: 'segment rotated', ...sealed, next: 2 },
      { ...at, level: 'debug', message: 'committed', firstIndex: 4, lastIndex: 4 },
      { ...at, level: 'info', message: 'segment removed', ...sealed, reason: 'truncate' },
      { ...at, level: 'info', message: 'log truncated', firstIndex: 4, lastIndex: 4, side: 'before' },
      { ...at, level: 'info', message: 'log closed' },
    ])
  })

  it('recovery at info level and a torn write as a warning', async () => {
    const fs = new SimulatedFileSystem()
    const before = await openBytes(fs, { dsync: false })
    await before.appendBatch(['a', 'b'])
    const killed = fs.kill()
    const { path } = before.segments()[0]!
    const { logger, lines } = fakeLogger()
    // Simulate a torn write after the last commit.
    const file = await killed.open(path, 'write')
    await file.write(Buffer.alloc(64, 1), 0, 64, before.segments()[0]!.bytes)
    await file.close()
    const wal = await openBytes(killed, { logger })
    expect(wal.recoveryReport.discardedBytes).toBeGreaterThan(0)
    expect(lines.filter(({ message }) => !message?.startsWith('removed'))).toMatchObject([
      { level: 'info', message: 'recovered from unclean shutdown', clean: false },
      {
        level: 'warn',
        message: 'discarded a torn write at the end of the log',
        discardedFromIndex: 3,
        tornSegmentPath: path,
      },
      { level: 'info', message: 'log opened', lastIndex: 2 },
    ])
    await wal.close()
  })

  it('fsyncs that take at least slowSyncMs', async () => {
    const { logger, lines } = fakeLogger({ withSlowSyncs: true })
    const wal = await openBytes(directory, { logger, slowSyncMs: 0.000_001, sync: 'never' })
    await wal.append('a')
    await wal.sync()
    const slow = lines.filter(({ message }) => message === 'slow fsync')
    expect(slow.length).toBeGreaterThan(0)
    expect(slow[0]).toMatchObject({ level: 'warn', slowSyncMs: 0.000_001, directory: wal.directory })
    expect(slow[0]!['durationMs']).toBeGreaterThan(0)
    await wal.close()
    const quiet = fakeLogger({ withSlowSyncs: true })
    const other = await openBytes(directory, { logger: quiet.logger, slowSyncMs: Number.POSITIVE_INFINITY })
    await other.append('b')
    await other.close()
    expect(quiet.lines.filter(({ level }) => level === 'warn')).toEqual([])
    await expect(openBytes(directory, { slowSyncMs: 0 })).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
  })

  it.each([
    [false, 'slow fsync'],
    [true, 'slow O_DSYNC write'],
  ])('the name of the slow operation, with dsync: %s', async (dsync, commitWarning) => {
    const { logger, lines } = fakeLogger({ withSlowSyncs: true })
    const wal = await openBytes(new SimulatedFileSystem(), { logger, slowSyncMs: 0.000_001, dsync })
    await wal.append('a')
    await wal.rotate()
    const warnings = lines.filter(({ level }) => level === 'warn').map(({ message }) => message)
    await wal.close()
    expect(warnings).toEqual([commitWarning, 'slow rotation'])
  })

  it('pause and resume', async () => {
    const fs = new SimulatedFileSystem()
    const { logger, lines } = fakeLogger()
    const disk = new DiskSwitch(fs)
    const wal = await openBytes(fs, { logger })
    disk.set('full')
    wal.append('held').catch(() => undefined)
    await expect.poll(() => wal.status).toBe('paused')
    disk.set('ok')
    await wal.resume()
    await wal.close()
    const reported = lines.filter(({ level }) => level === 'warn').map(({ message }) => message)
    expect(reported).toEqual(['no space left, writes paused', 'disk space available, writes resumed'])
  })

  it('the start of a follower', async () => {
    const wal = await openLog(directory)
    await wal.append('a')
    const { logger, lines } = fakeLogger()
    const follower = await followWal(directory, { encoding: text(), logger })
    const reported = lines.filter(({ level }) => level === 'info')
    expect(reported).toMatchObject([{ message: 'follower opened', lastIndex: 1, encoding: 'text' }])
    await follower.close()
    await wal.close()
  })
})

describe('a logger may be', () => {
  const work = async (logger: Logger) => {
    const wal = await openBytes(directory, { logger })
    await wal.append('a')
    await wal.close()
  }

  it('pino, with level filtering', async () => {
    const written: string[] = []
    const sink = new Writable({
      write(chunk, _, callback) {
        written.push(...String(chunk).trim().split('\n'))
        callback()
      },
    })
    await work(pino({ level: 'info' }, sink))
    const lines = written.map(line => JSON.parse(line))
    expect(lines.map(({ msg }) => msg)).toEqual(['log opened', 'log closed'])
    expect(lines[0]).toMatchObject({ level: 30, directory: expect.stringContaining('walrus-logging-'), lastIndex: 0 })
  })

  it('console', async () => {
    const printed = (['debug', 'info'] as const).map(level => vi.spyOn(console, level).mockImplementation(() => {}))
    await work(console)
    const reported = printed.flatMap(({ mock }) => mock.calls.map(([, message]) => message))
    vi.restoreAllMocks()
    expect(reported).toEqual(['committed', 'log opened', 'log closed'])
  })
})
