import { rmSync, unlinkSync, writeFileSync } from 'node:fs'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { check, Mount, Writer } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

requireRoot('mount', 'prlimit', 'strace')

let directory: string
beforeEach(() => {
  directory = tempDirectory('faults')
})
afterEach(() => rmSync(directory, { recursive: true, force: true }))

describe('a full disk', () => {
  it('pauses the log and writes the pending entries once there is space', async () => {
    const disk = Mount.memory('600k')
    try {
      const filler = `${disk.path}/filler`
      writeFileSync(filler, Buffer.alloc(250_000))
      const log = `${disk.path}/log`
      const writer = new Writer(log, { concurrency: 4, bytes: 1000 })
      await writer.until(() => writer.find('paused') !== undefined)
      expect(writer.find('paused')).toMatchObject({ code: 'WAL_NO_SPACE', cause: 'ENOSPC' })
      const held = writer.acknowledged
      writer.signal('SIGUSR2')
      await writer.until(() => writer.find('resume') !== undefined)
      expect(writer.find('resume')).toMatchObject({ code: 'WAL_NO_SPACE' })
      unlinkSync(filler)
      writer.signal('SIGUSR2')
      await writer.until(() => writer.find('resumed') === true && writer.acknowledged > held + 10)
      await writer.kill()
      unlinkSync(`${log}/watermark`) // Frees space for the segment that recovery creates.
      expect(await check(log, writer.acknowledged, 1000)).toBeGreaterThanOrEqual(writer.acknowledged)
    } finally {
      await disk.remove()
    }
  })
})

describe('resource limits', () => {
  it('rotates when a segment reaches the file size limit', async () => {
    const settings = { entries: 400, bytes: 500 }
    const writer = new Writer(directory, settings, ['prlimit', '--fsize=30000'])
    await writer.ended()
    expect(writer.messages.at(-1)).toEqual({ closed: true })
    expect(writer.find('segments')).toBeGreaterThan(1)
    expect(await check(directory, 400, 500)).toBe(400)
  })

  it('continues in the old segment if no descriptor is available', async () => {
    const settings = { options: { segmentMaxBytes: 5000 }, entries: 400, bytes: 500, hoard: true }
    const writer = new Writer(directory, settings, ['prlimit', '--nofile=100'])
    await writer.ended()
    expect(writer.messages.at(-1)).toEqual({ closed: true })
    expect(writer.find('segments')).toBe(1)
    expect(await check(directory, 400, 500)).toBe(400)
  })
})

describe('a failing system call', () => {
  const inject = (what: string) => [
    'strace',
    '-f',
    '-qq',
    '-o',
    '/dev/null',
    '-e',
    `trace=${what.split(':')[0]}`,
    '-e',
    `inject=${what}`,
  ]

  it.each([
    ['fdatasync:error=EIO:when=9', 'fsync'],
    ['pwrite64:error=EIO:when=9', 'fsync'],
    ['pwrite64:error=EIO:when=9', 'O_DSYNC'],
    ['fdatasync:error=ENOSPC:when=9', 'fsync'],
  ] as const)('fails the log and loses nothing acknowledged: %s, %s', async (what, mode) => {
    // Only calls on the segment count, because the log survives a failed write of its watermark or its health report.
    const onSegment = [...inject(what), '-P', `${directory}/0000000000000001-0000000000000001.wal`]
    const writer = new Writer(directory, { dsync: mode === 'O_DSYNC', concurrency: 2, entries: 500 }, onSegment)
    await writer.ended()
    expect(writer.find('failed')).toMatchObject({ code: 'WAL_FAILED', cause: /error=(\w+)/.exec(what)![1] })
    expect(await check(directory, writer.acknowledged)).toBeGreaterThanOrEqual(writer.acknowledged)
  })

  it('fails openWal() if the directory cannot be synced', async () => {
    const writer = new Writer(directory, { entries: 5 }, inject('fsync:error=EINVAL:when=1+'))
    await writer.ended()
    expect(writer.find('failed')).toMatchObject({ code: 'WAL_IO', cause: 'EINVAL' })
  })
})
