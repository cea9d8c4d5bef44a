import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { backupWal, inspectWal, repairWal, trimWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { DEFAULT_LOCK_KIND } from '../../../src/file-system/lock/record.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import type { WalOptions } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

let base: string
let directory: string
beforeEach(() => {
  base = tempDirectory('lock-kinds')
  directory = join(base, 'log')
})
afterEach(() => rmSync(base, { recursive: true }))
const track = closeAfterEach(() => undefined)
const open = async (options: LogOptions = {}) => track(await openLog(directory, options))

/** Excludes nothing, like a lease that has expired without its holder noticing. */
const acquire = async () => ({ release: async () => undefined })
const LOCKS = { default: undefined, custom: { acquire }, redis: { kind: 'redis', acquire } }

describe.each([
  ['custom', 'default'],
  ['default', 'custom'],
  ['redis', 'custom'],
] as const)('a %s lock followed by a %s lock', (firstKind, secondKind) => {
  const [first, second] = [{ lock: LOCKS[firstKind] }, { lock: LOCKS[secondKind] }]

  it('rejects another kind of lock until the writer releases its own', async () => {
    const wal = await open(first)
    await wal.append('one')
    await walError(open(second), 'WAL_LOCKED')
    await walError(trimWal(directory, { before: 2, ...second }), 'WAL_LOCKED')
    await walError(repairWal(directory, { strategy: 'salvage', dryRun: false, ...second }), 'WAL_LOCKED')
    expect((await inspectWal(directory)).lockedBy).toMatchObject({ pid: process.pid })
    await wal.append('two')
    await wal.close()
    expect((await open(second)).lastIndex).toBe(2)
  })

  it('requires the same kind or forceUnlock after a crash', async () => {
    const fs = new SimulatedFileSystem()
    await (await openLog(fs, first)).append('one')
    await walError(openLog(fs.killImage({ seed: 0 }), second), 'WAL_LOCKED')
    const reopen = async (options: WalOptions) => {
      const disk = fs.killImage({ seed: 0 })
      await (await openLog(disk, options)).close()
      expect(track(await openLog(disk, second)).lastIndex).toBe(1)
    }
    await Promise.all([reopen(first), reopen({ ...second, forceUnlock: true })])
  })

  it('does not copy the lock record into a backup', async () => {
    const wal = await open(first)
    await wal.append('one')
    for (const report of [await wal.backup(join(base, 'a')), await backupWal(directory, join(base, 'b'))])
      expect(track(await openLog(report.directory, second)).lastIndex).toBe(1)
  })
})

it.each<[string, WalOptions, WalOptions]>([
  ['forceUnlock over a custom lock', { lock: LOCKS.custom }, { forceUnlock: true }],
  ['forceUnlock over the default lock', {}, { lock: LOCKS.custom, forceUnlock: true }],
  ['an expired custom lock', { lock: LOCKS.custom }, { lock: LOCKS.custom }],
])('fences a running writer without losing acknowledged entries: %s', async (_name, first, second) => {
  const old = await open(first)
  let acknowledged = 0
  const appendForever = async () => {
    for (;;) acknowledged = await old.append('entry')
  }
  const [, current] = await Promise.all([walError(appendForever(), 'WAL_FAILED'), open(second)])
  expect(current.lastIndex).toBeGreaterThanOrEqual(acknowledged)
  await old.close()
  await current.append('after')
  await current.close()
})

it('fails a writer whose log another process recovered, even without any lock', async () => {
  const fileSystem = { ...nodeFileSystem, lock: acquire }
  const clock = new ManualClock()
  const wal = await open({ fileSystem, clock })
  for (const data of ['one', 'two', 'three']) await wal.append(data)
  await (await open({ fileSystem })).close()
  clock.block(500)
  await walError(wal.append('lost'), 'WAL_FAILED')
  await wal.close()
  expect((await open()).lastIndex).toBe(3)
})

it('admits at most one of two kinds that start concurrently', async () => {
  await (await open()).close()
  const results = await Promise.allSettled([open(), open({ lock: LOCKS.custom })])
  expect(results).toContainEqual({ status: 'rejected', reason: expect.objectContaining({ code: 'WAL_LOCKED' }) })
})

it('reports WAL_LOCKED if another writer creates the owner file first', async () => {
  const fs = new SimulatedFileSystem()
  fs.failNth(1, { error: 'EEXIST', filter: ({ kind, path }) => kind === 'create' && path.endsWith('lock-owner') })
  await walError(openLog(fs, { lock: LOCKS.custom }), 'WAL_LOCKED')
})

it('does not let forceUnlock override a held lock of the same kind', async () => {
  await open()
  await walError(open({ forceUnlock: true }), 'WAL_LOCKED')
})

it("treats a custom lock of kind 'flock' like the default lock after a crash", async () => {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs, { lock: { kind: DEFAULT_LOCK_KIND, acquire } })).append('one')
  expect(track(await openLog(fs.kill())).lastIndex).toBe(1)
})

it.each(['file', 'directory'])('leaves the lock path to a custom lock that creates a %s there', async type => {
  const create = async (path: string) => {
    if (type === 'file') writeFileSync(path, 'token', { flag: 'wx' })
    else mkdirSync(path)
    return { release: async () => rmSync(path, { recursive: true }) }
  }
  const wal = await open({ lock: { acquire: create } })
  await walError(open(), 'WAL_LOCKED')
  if (type === 'file') expect(readFileSync(join(directory, 'lock'), 'utf8')).toBe('token')
  await wal.close()
  expect(readdirSync(directory).filter(name => name.startsWith('lock'))).toEqual([])
})

it('opens with a custom lock on a full disk, and still excludes the default lock', async () => {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs)).close()
  fs.capacityBytes = fs.usedBytes
  track(await openLog(fs, { lock: LOCKS.custom }))
  await walError(openLog(fs), 'WAL_LOCKED')
})

it('rejects an invalid lock kind', async () => {
  await walError(open({ lock: { kind: '', acquire } }), 'WAL_INVALID_OPTION')
  expect(existsSync(directory)).toBe(false)
})
