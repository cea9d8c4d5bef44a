import { readdirSync, rmSync } from 'node:fs'
import { join, win32 } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { backupWal, inspectWal, repairWal, trimWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { restoreWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { toSimulatedPath } from '../../../src/extensions/testing/simulation/path.js'
import { followWal, openWal } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { IS_LINUX } from '../../helpers/platform.js'
import { runNodeInTempDir } from '../../helpers/process.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

it('refuses a big-endian CPU before it creates or decodes anything', async () => {
  const root = tempDirectory('endian')
  const [log, target] = [join(root, 'log'), join(root, 'target')]
  const swapped = vi.spyOn(Uint16Array, 'of').mockReturnValue(new Uint16Array([0x0100]))
  onTestFinished(() => {
    swapped.mockRestore()
    rmSync(root, { recursive: true })
  })

  const calls = [
    ...[openWal, followWal, shareWal, inspectWal, verifyWal].map(
      (call: (path: string) => Promise<unknown>) => () => call(log),
    ),
    () => repairWal(log, { strategy: 'salvage' }),
    () => trimWal(log, { before: 1 }),
    () => backupWal(log, target),
    () => restoreWal(new MemoryStore(), target),
    () => verifyArchive(new MemoryStore()),
  ]
  for (const call of calls) expect((await walError(call(), 'WAL_UNSUPPORTED')).message).toContain('little-endian')
  expect(readdirSync(root)).toEqual([])
})

// The rules of a system are read when the package loads, so this needs a process of its own.
it.runIf(IS_LINUX)('works with the device numbers of libuv 1.49 and the lock files of Windows', async () => {
  assertBuildIsFresh()
  const script = `
    import fs from 'node:fs'
    const { fstatSync } = fs
    fs.fstatSync = (fd, options) => Object.assign(fstatSync(fd, options), { dev: options?.bigint ? 7n : 7 })
    Object.defineProperty(process, 'platform', { value: 'win32' })
    const { openWal } = await import(${JSON.stringify(new URL('../../../dist/index.js', import.meta.url))})
    const ship = await import(${JSON.stringify(new URL('../../../dist/ship.js', import.meta.url))})
    const wal = await openWal('log')
    fs.accessSync('log/lock-owner')
    await wal.append('one', { key: 'ann' })
    await wal.deleteKey('ann', '')
    const { erasedEntries } = await wal.compact()
    fs.mkdirSync('archive')
    const store = ship.directoryStore('archive')
    await (await ship.shipWal(wal, store)).close()
    await wal.close()
    const { lastIndex } = await ship.restoreWal(store, 'promoted', { promote: true })
    console.log('erased', erasedEntries, 'promoted', lastIndex)`
  const outcome = await runNodeInTempDir(['--input-type=module', '--eval', script], 60_000)
  expect(JSON.stringify(outcome)).toContain('erased 1 promoted 2')
})

// A leftover owner file would name this process, which is alive, so the next writer would wait for it to be fenced.
it('the simulated disk has no owner file on Windows, so a log reopens at once after a crash', async () => {
  const platform = Object.getOwnPropertyDescriptor(process, 'platform')!
  Object.defineProperty(process, 'platform', { value: 'win32' })
  onTestFinished(() => void Object.defineProperty(process, 'platform', platform))

  const disk = new SimulatedFileSystem()
  await (await openLog(disk)).append('kept')
  const killed = disk.kill()
  expect(await killed.list('/log')).not.toContain('lock-owner')
  await using reopened = await openLog(killed, { clock: new ManualClock() })
  expect(reopened.lastIndex).toBe(1)
})

it.each(['C:\\log/manifest', 'd:/log/manifest', '\\\\server\\share\\log\\manifest', '/log/manifest'])(
  'the simulated disk has one root for the Windows path %s',
  path => expect(toSimulatedPath(path, win32)).toBe('/log/manifest'),
)

it('the simulated disk has a log at the path that was given, on every system', async () => {
  const fileSystem = new SimulatedFileSystem()
  const paths = new Set<string>()
  fileSystem.onOperation = ({ path }) => paths.add(path)
  const wal = await openWal('/log', { fileSystem })
  await wal.close()
  expect(wal.directory).toBe('/log')
  expect(await fileSystem.list('/')).toEqual(['log'])
  expect(paths).toContain('/log/manifest.tmp')
})
