import {
  closeSync,
  copyFileSync,
  existsSync,
  fstatSync,
  linkSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  truncateSync,
  unlinkSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { expectToolsAgree } from '../../helpers/agreement.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

let base: string
let directory: string
beforeEach(() => {
  base = tempDirectory('own')
  directory = join(base, 'log')
})
afterEach(async () => {
  // Open, follow and verify must agree on whatever remains.
  for (const path of [directory, join(base, 'elsewhere')]) if (existsSync(path)) await expectToolsAgree(path)
  rmSync(base, { recursive: true, force: true })
})
const keep = closeAfterEach(() => undefined)

const openHere = async (options: LogOptions = {}, path = directory) => keep(await openLog(path, options))

/** Opens a log with a manual clock. */
async function openTimed(options: WalOptions = {}) {
  const clock = new ManualClock()
  const wal = await openHere({ clock, ...options })
  await wal.append('before')
  return { clock, wal }
}

const at = (name: string) => join(directory, name)
const active = () =>
  readdirSync(directory)
    .filter(name => name.endsWith('.wal'))
    .sort()
    .at(-1)!
/** Finds this process's descriptor for a file. */
function findDescriptor(path: string): number {
  const { ino } = statSync(path)
  for (let fd = 0; ; fd++) {
    try {
      if (fstatSync(fd).ino === ino) return fd
    } catch {
      if (fd > 1000) throw new Error(`${path} is not open`)
    }
  }
}
const pause = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))

/** Replaces a file with an identical copy, as rsync does. */
function replace(path: string): void {
  copyFileSync(path, `${path}.copy`)
  renameSync(`${path}.copy`, path)
}

const incidents: [string, RegExp, () => void][] = [
  ['the directory is removed', /log was removed/, () => rmSync(directory, { recursive: true })],
  ['the directory is moved', /log was moved away/, () => renameSync(directory, join(base, 'elsewhere'))],
  [
    'the directory is replaced',
    /log is now a different directory/,
    () => {
      renameSync(directory, join(base, 'elsewhere'))
      mkdirSync(directory)
    },
  ],
  ['the lock is removed', /lock was removed/, () => unlinkSync(at('lock'))],
  ['the lock is replaced', /lock was replaced/, () => replace(at('lock'))],
  ['the lock is emptied', /lock was overwritten/, () => truncateSync(at('lock'))],
  [
    'another writer takes the lock through another mount',
    /lock was taken by another writer, and process 12345 on elsewhere/,
    () => writeFileSync(at('lock'), JSON.stringify({ pid: 12345, host: 'elsewhere', startedAt: 1, nonce: 'another' })),
  ],
  ['the manifest is removed', /manifest was removed/, () => unlinkSync(at('manifest'))],
  ['the manifest is replaced', /manifest was replaced/, () => replace(at('manifest'))],
  ['the manifest is truncated', /manifest was truncated: it has 0 bytes/, () => truncateSync(at('manifest'))],
  ['the watermark is removed', /watermark was removed/, () => unlinkSync(at('watermark'))],
  ['the watermark is replaced', /watermark was replaced/, () => replace(at('watermark'))],
  ['the watermark is moved', /watermark was moved away/, () => renameSync(at('watermark'), at('watermark.old'))],
  ['the active segment is removed', /\.wal was removed/, () => unlinkSync(at(active()))],
  ['the active segment is replaced', /\.wal was replaced/, () => replace(at(active()))],
  ['the active segment is truncated', /\.wal was truncated/, () => truncateSync(at(active()), 4096)],
  ['consumers/ is removed', /consumers was removed/, () => rmSync(at('consumers'), { recursive: true })],
]

/** Changes by other tools that must not fail the writer. */
const harmless: [string, () => void][] = [
  ['a hard link to the active segment', () => linkSync(at(active()), join(base, 'backup.wal'))],
  [
    'a sealed segment replaced by its copy',
    () =>
      replace(
        at(
          readdirSync(directory)
            .filter(name => name.endsWith('.wal'))
            .sort()[0]!,
        ),
      ),
  ],
  ['an unrelated file', () => writeFileSync(at('README'), 'x')],
]

describe('external changes while the log is open', () => {
  it.each(incidents)('stops acknowledging within 500 ms after %s', async (_what, message, interfere) => {
    const { clock, wal } = await openTimed()
    await wal.append('second')
    clock.block(500)
    await wal.append('checked')
    interfere()
    clock.block(500)
    const error = await walError(wal.append('after'), 'WAL_FAILED')
    expect(error.message).toMatch(message)
    expect(wal.status).toBe('failed')
    await walError(wal.sync(), 'WAL_FAILED')
    await wal.close()
  })

  it.each(harmless)('tolerates %s', async (_what, interfere) => {
    const { clock, wal } = await openTimed()
    await wal.rotate()
    await wal.append('two')
    interfere()
    clock.block(500)
    await wal.append('three')
    await wal.rotate()
    await wal.close()
    expect((await verifyWal(directory)).entries).toBe(3)
  })
})

describe.each(incidents)('immediately after %s', (_what, message, interfere) => {
  it.each(['sync', 'close', 'rotate', 'truncateBefore', 'truncateAfter', 'backup'] as const)(
    'rejects %s',
    async call => {
      const { wal } = await openTimed({ rotation: { maxEntries: 2 } })
      for (const n of ['2', '3', '4']) await wal.append(n)
      await wal.sync()
      interfere()
      const before = readdirSync(base).includes('log') ? readdirSync(directory).length : undefined
      const calls = {
        sync: () => wal.sync(),
        close: () => wal.close(),
        rotate: () => wal.rotate(),
        truncateBefore: () => wal.truncateBefore(3),
        truncateAfter: () => wal.truncateAfter(3),
        backup: () => wal.backup(join(base, 'backup')),
      }
      const error = await walError(calls[call](), 'WAL_FAILED')
      expect(error.message).toMatch(message)
      expect(readdirSync(base).includes('log') ? readdirSync(directory).length : undefined).toBe(before)
    },
  )
})

describe('a writer', () => {
  it('fails while idle if its directory is deleted after an append', async () => {
    const wal = await openHere()
    await wal.append('one')
    rmSync(directory, { recursive: true })
    await expect.poll(() => wal.status, { timeout: 5000 }).toBe('failed')
  })

  it.each(['lock', 'manifest', 'watermark', 'the active segment'])(
    'fails if other code closes and reuses its descriptor for %s',
    async name => {
      const { clock, wal } = await openTimed()
      await wal.append('second')
      const fd = findDescriptor(at(name === 'the active segment' ? active() : name))
      closeSync(fd)
      const theirs = join(base, 'theirs')
      const taken = openSync(theirs, 'w+')
      expect(taken).toBe(fd)
      writeSync(taken, Buffer.alloc(10_000, 'theirs'))
      clock.block(500)
      const error = await walError(wal.append('after'), 'WAL_FAILED')
      expect(error.message).toMatch(/lost its descriptor/)
      const before = readFileSync(theirs)
      await wal.close()
      expect(readFileSync(theirs).equals(before)).toBe(true)
    },
  )

  it('schedules another check for an append that follows a check', async () => {
    const { clock, wal } = await openTimed()
    clock.advance(300)
    await wal.sync() // Runs an ownership check.
    await wal.append('unchecked')
    replace(at('watermark'))
    for (let passed = 0; passed < 1000; passed += 50) clock.advance(50)
    await expect.poll(() => wal.status, { timeout: 5000 }).toBe('failed')
  })

  it('fails while appending if its directory is deleted, and checkpoints do not recreate it', async () => {
    const wal = await openHere()
    const consumer = wal.consumer('reader')
    await wal.append('one')
    rmSync(directory, { recursive: true })
    const appends = async () => {
      for (;;) {
        await wal.append('more')
        await pause(5)
      }
    }
    const error = await walError(appends(), 'WAL_FAILED')
    expect(error.message).toContain(directory)
    await consumer.checkpoint(1).catch(() => undefined)
    await wal.close()
    expect(readdirSync(base)).toEqual([])
  })

  it.each([
    ['to zero bytes', 0, {}],
    ['to zero bytes without O_DSYNC', 0, { dsync: false }],
    ['to zero bytes with NDJSON', 0, { format: 'ndjson' }],
    ['in the middle', 0.5, {}],
  ] as const)(
    'detects that its segment was truncated %s although later writes extend it',
    async (_what, part, options) => {
      const wal = await openHere(options)
      for (let n = 0; n < 20; n++) await wal.append('x'.repeat(1000))
      await wal.sync() // Runs an ownership check.
      truncateSync(at(active()), Math.floor(part * 20_000))
      const appends = async () => {
        for (;;) {
          await wal.append('x'.repeat(1000))
          await pause(5)
        }
      }
      expect((await walError(appends(), 'WAL_FAILED')).message).toMatch(/\.wal was truncated/)
    },
  )

  it.each([
    ['', {}],
    [', without O_DSYNC', { dsync: false }],
    [', text', { format: 'ndjson' }],
  ] as const)('detects a truncation of only the data written since the last check%s', async (_how, options) => {
    const wal = await openHere(options)
    for (let n = 0; n < 20; n++) await wal.append('x'.repeat(5000))
    await wal.sync() // Runs an ownership check.
    const { bytes } = wal.segments().at(-1)!
    for (let n = 0; n < 3; n++) await wal.append('x'.repeat(5000))
    truncateSync(at(active()), bytes)
    await pause(2)
    expect((await walError(wal.append('after'), 'WAL_FAILED')).message).toMatch(/\.wal was truncated/)
  })

  it.each([
    ['creates a segment', 'open'],
    ['deletes a segment', 'unlink'],
  ] as const)('does not modify another log that replaces its directory while it %s', async (_what, call) => {
    const other = join(base, 'other')
    const fresh = await openHere({}, other)
    for (const word of ['one', 'two', 'three']) {
      await fresh.append(word)
      await fresh.rotate()
    }
    await fresh.close()
    const files = readdirSync(other)
    let isArmed = false
    const exchange = () => {
      if (!isArmed) return
      isArmed = false
      renameSync(directory, join(base, 'elsewhere'))
      renameSync(other, directory)
    }
    const fileSystem: FileSystem = {
      ...nodeFileSystem,
      async open(path, mode, options) {
        if (call === 'open' && mode === 'create') exchange()
        return nodeFileSystem.open(path, mode, options)
      },
      async unlink(path) {
        await nodeFileSystem.unlink(path)
        if (call === 'unlink' && path.endsWith('.wal')) exchange()
      },
    }
    const wal = await openHere({ fileSystem })
    for (const word of ['1', '2', '3']) {
      await wal.append(word)
      await wal.rotate()
    }
    await wal.append('4')
    isArmed = true
    await walError(call === 'open' ? wal.rotate() : wal.truncateBefore(4), 'WAL_FAILED')
    await wal.close().catch(() => undefined)
    expect(readdirSync(directory).sort()).toEqual(files.sort())
    expect(await verifyWal(directory)).toMatchObject({ ok: true, entries: 3 })
  })

  it('does not overwrite an existing file when rotating', async () => {
    const wal = await openHere()
    await wal.append('one')
    const next = at('0000000000000002-0000000000000002.wal')
    writeFileSync(next, 'precious')
    expect((await walError(wal.rotate(), 'WAL_FAILED')).message).toMatch(/EEXIST/)
    expect(readFileSync(next, 'utf8')).toBe('precious')
  })

  it('stays in its directory if a symbolic link in the path is retargeted', async () => {
    const current = join(base, 'current')
    symlinkSync(directory, current)
    mkdirSync(directory)
    const wal = await openHere({ rotation: { maxEntries: 2 } }, current)
    await wal.append('one')
    unlinkSync(current)
    mkdirSync(join(base, 'new'))
    symlinkSync(join(base, 'new'), current)
    for (const n of ['two', 'three', 'four', 'five']) await wal.append(n)
    await wal.close()
    expect(readdirSync(join(base, 'new'))).toEqual([])
    expect((await verifyWal(directory)).entries).toBe(5)
  })

  it('loses no entries of either log if a new log is created at its old path', async () => {
    const options = { rotation: { maxEntries: 3 } }
    // A periodic check could notice the move before the new log has a writer to name.
    const old = await openHere({ ...options, clock: new ManualClock() })
    await old.appendBatch(['old 1', 'old 2', 'old 3'])
    renameSync(directory, join(base, 'elsewhere'))
    const fresh = await openHere(options)
    for (let n = 1; n <= 5; n++) await fresh.append(`new ${n}`)
    const error = await walError(old.append('old 4'), 'WAL_FAILED')
    expect(error.message).toContain(`process ${process.pid}`)
    await fresh.append('new 6')
    await old.close()
    await fresh.close()
    expect(await verifyWal(directory)).toMatchObject({ ok: true, entries: 6 })
    const moved = await openHere(options, join(base, 'elsewhere'))
    expect(moved.lastIndex).toBe(3)
  })

  it('fails immediately when a custom lock reports that it was lost', async () => {
    const lost = new AbortController()
    const lock = { acquire: async () => ({ release: async () => undefined, lost: lost.signal }) }
    const wal = await openHere({ lock })
    await wal.append('one')
    lost.abort(new Error('the lease ran out'))
    expect(wal.status).toBe('failed')
    const error = await walError(wal.append('two'), 'WAL_FAILED')
    expect(error.message).toContain('the lease ran out')
    expect(error.cause).toBe(lost.signal.reason)
  })
})
