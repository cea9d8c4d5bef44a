import {
  appendFileSync,
  copyFileSync,
  cpSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  unlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import type { Wal } from '../../../src/common/types/log.js'
import { trimWal } from '../../../src/extensions/admin/trim.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { repairWal } from '../../../src/integrity/repair.js'
import { systemClock } from '../../../src/util/clock.js'
import { expectToolsAgree } from '../../helpers/agreement.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

let directory: string
beforeEach(() => {
  directory = tempDirectory('other')
})
afterEach(async () => {
  await expectToolsAgree(directory)
  rmSync(directory, { recursive: true, force: true })
})
const keep = closeAfterEach(() => undefined)

const openHere = async (options: LogOptions = {}) => keep(await openLog(directory, options))

/** Simulates a second mount of the same files, with its own device number and separate locks. */
const otherMount: FileSystem = {
  ...nodeFileSystem,
  async identify(paths) {
    const seen = await nodeFileSystem.identify!(paths)
    return seen.map(identity => identity && { ...identity, device: identity.device + 1n })
  },
  async lock(path, owner, options) {
    writeFileSync(path, (await options?.canAcquire?.({ text: readFileSync(path, 'utf8'), isNew: false })) ?? owner)
    return { release: async () => undefined }
  },
  async open(...args) {
    const file = await nodeFileSystem.open(...args)
    return Object.assign(file, { identify: undefined })
  },
}

/** Appends until the log fails or the returned function is called. */
function keepAppending(wal: Wal<string>): () => Promise<{ acknowledged: number; error: unknown }> {
  let stopped = false
  let acknowledged = wal.lastIndex
  const running = (async () => {
    while (!stopped) {
      acknowledged = await wal.append('on')
      await new Promise(resolve => setTimeout(resolve, 10))
    }
  })().then(
    () => ({ acknowledged, error: undefined as unknown }),
    error => ({ acknowledged, error }),
  )
  return () => {
    stopped = true
    return running
  }
}

/** Time that passes only with the appends of keepAppending(), so that a stalled writer does not look idle. */
const timeOfAppends = (wal: Wal<string>) => () => 10 * wal.lastIndex

describe('a second writer on another mount of the same files', () => {
  it.each(['always', 'never'] as const)('is rejected while the first writer is active, with sync %s', async sync => {
    const first = await openHere({ sync })
    await first.append('one')
    const stop = keepAppending(first)
    const clock = { ...systemClock, monotonic: timeOfAppends(first) }
    const error = await walError(openHere({ fileSystem: otherMount, clock }), 'WAL_LOCKED')
    expect(error.message).toContain(`process ${process.pid}`)
    expect((await stop()).error).toBeUndefined()
    await first.append('still open')
    await first.sync()
  })

  it('is rejected if the other writer overwrites the lock record concurrently', async () => {
    const another = JSON.stringify({ pid: 12345, host: 'elsewhere', startedAt: 1, nonce: 'another' })
    const lock: FileSystem['lock'] = async (path, ...args) => {
      const held = await nodeFileSystem.lock(path, ...args)
      writeFileSync(path, another)
      return held
    }
    const error = await walError(openHere({ fileSystem: { ...nodeFileSystem, lock } }), 'WAL_LOCKED')
    expect(error.message).toContain('process 12345 on elsewhere')
    expect(readFileSync(join(directory, 'lock'), 'utf8')).toBe(another)
  })

  it('takes over from an idle writer and fences it', async () => {
    const first = await openHere()
    await first.append('one')
    // Wait for the last watermark write and ownership check.
    await new Promise(resolve => setTimeout(resolve, 1000))
    const second = await openHere({ fileSystem: otherMount })
    expect(second.lastIndex).toBe(1)
    const error = await walError(first.append('two'), 'WAL_FAILED')
    expect(error.message).toMatch(/lock was taken by another writer, and process \d+/)
    expect(await second.append('two')).toBe(2)
    await first.close()
    // Closing the fenced writer must not erase the new owner's record.
    expect(readFileSync(join(directory, 'lock'), 'utf8')).toContain('"pid"')
  })
})

const lockPath = () => join(directory, 'lock')

/** Replaces a file with a copy, as rsync does. A lock on the copy does not exclude a lock on the original. */
function replace(path: string): void {
  copyFileSync(path, `${path}.copy`)
  renameSync(`${path}.copy`, path)
}

describe('a deleted or replaced lock file', () => {
  it.each([
    ['removed', () => unlinkSync(lockPath())],
    ['replaced', () => replace(lockPath())],
  ])('loses no acknowledged entries to a second writer: %s', async (_what, interfere) => {
    const first = await openHere()
    await first.append('one')
    const stop = keepAppending(first)
    interfere()
    const second = await openHere().catch(error => error.code as string)
    const { acknowledged, error } = await stop()
    // Either the second writer is rejected or the first one is fenced.
    if (typeof second === 'string') expect(second).toBe('WAL_LOCKED')
    else expect(error).toMatchObject({ code: 'WAL_FAILED' })
    await first.close().catch(() => undefined)
    const after = typeof second === 'string' ? await openHere() : second
    expect(after.lastIndex).toBeGreaterThanOrEqual(acknowledged)
  })

  it.each([
    ['trimWal', () => trimWal(directory, { before: 2 })],
    ['repairWal', () => repairWal(directory, { strategy: 'salvage', dryRun: false, output: `${directory}.repaired` })],
  ])('does not admit %s while the writer is active', async (_name, tool) => {
    // On the real clock, the writer would soon notice that its lock is gone, and stop.
    const first = await openHere({ clock: new ManualClock() })
    using _time = vi.spyOn(systemClock, 'monotonic').mockImplementation(timeOfAppends(first))
    await first.append('one')
    const stop = keepAppending(first)
    unlinkSync(lockPath())
    await walError(tool(), 'WAL_LOCKED')
    // An empty file would look like a clean release to the next writer.
    expect(readFileSync(lockPath(), 'utf8')).not.toBe('')
    await stop()
  })

  it('aborts a recovery in progress before it publishes a segment', async () => {
    const running = await openHere()
    await running.append('one')
    const copy = tempDirectory('copy')
    cpSync(directory, copy, { recursive: true, filter: path => !path.endsWith('lock') })
    const segments = () => readdirSync(copy).filter(name => name.endsWith('.wal'))
    const before = segments()
    const fs: FileSystem = {
      ...nodeFileSystem,
      async open(path, mode, options) {
        if (path.endsWith('next.tmp')) replace(`${copy}/lock`)
        return nodeFileSystem.open(path, mode, options)
      },
    }
    const error = await walError(openLog(copy, { fileSystem: fs }), 'WAL_FAILED')
    expect(error.message).toContain('lock was replaced')
    expect(segments()).toEqual(before)
    rmSync(copy, { recursive: true })
  })

  it('does not delay opening a copy of the entire log', async () => {
    const running = await openHere()
    await running.append('one')
    const copy = tempDirectory('copy')
    cpSync(directory, copy, { recursive: true })
    // With a stopped clock, any wait would hang the test.
    const opened = await openLog(copy, { clock: new ManualClock() })
    expect(opened.lastIndex).toBe(1)
    await opened.close()
    rmSync(copy, { recursive: true })
  }, 10_000)

  it('does not delay opening after a clean shutdown', async () => {
    const first = await openHere()
    await first.append('one')
    await first.close()
    unlinkSync(join(directory, 'lock'))
    expect((await openHere({ clock: new ManualClock() })).lastIndex).toBe(1)
  })
})

describe('an unreleased lock record', () => {
  it.each([
    ['from another host', { boot: 'another', host: 'elsewhere', device: '1' }],
    ['that is incomplete', undefined],
  ])('%s delays opening while the log is watched for activity', async (_whose, change) => {
    const first = await openHere()
    await first.append('one')
    const owner = JSON.parse(readFileSync(join(directory, 'lock'), 'utf8'))
    await first.close()
    writeFileSync(join(directory, 'lock'), change === undefined ? '{"pid":' : JSON.stringify({ ...owner, ...change }))
    const clock = new ManualClock()
    const ticker = setInterval(() => clock.advance(clock.delays()[0] ?? 0), 1)
    const wal = await openHere({ clock }).finally(() => clearInterval(ticker))
    expect(clock.monotonic()).toBeGreaterThan(1000)
    expect(await wal.append('two')).toBe(2)
  })

  it('ignores writes to unrelated files while watching for activity', async () => {
    const first = await openHere()
    const owner = JSON.parse(readFileSync(join(directory, 'lock'), 'utf8'))
    await first.close()
    writeFileSync(join(directory, 'lock'), JSON.stringify({ ...owner, boot: 'before' }))
    const service = setInterval(() => appendFileSync(join(directory, 'service.log'), 'a line\n'), 20)
    const wal = await openHere().finally(() => clearInterval(service))
    expect(await wal.append('one')).toBe(1)
  })

  it('does not delay opening if its owner was killed on this host', async () => {
    const first = await openHere()
    await first.append('one')
    const killed = readFileSync(join(directory, 'lock'), 'utf8')
    await first.close()
    writeFileSync(join(directory, 'lock'), killed)
    expect((await openHere({ clock: new ManualClock() })).lastIndex).toBe(1)
  })
})
