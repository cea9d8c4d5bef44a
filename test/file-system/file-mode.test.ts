import { chmodSync, mkdirSync, readdirSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { FileSystem } from '../../src/common/backend/file-system.js'
import type { Wal } from '../../src/common/types/log.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { repairWal } from '../../src/extensions/admin/index.js'
import { directoryStore, restoreWal, shipWal } from '../../src/extensions/ship/index.js'
import { withAccessOf } from '../../src/file-system/file-mode.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { openLog } from '../helpers/open-log.js'
import { HAS_FILE_MODES } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { rejection } from '../helpers/waiting.js'

let base: string
let umask: number
beforeEach(() => {
  base = tempDirectory('mode')
  umask = process.umask()
})
afterEach(() => {
  process.umask(umask)
  rmSync(base, { recursive: true, force: true })
})

const modeOf = (path: string) => (statSync(path).mode & 0o777).toString(8)

/** The mode of `directory` and everything in it. */
function modesBelow(directory: string): Record<string, string> {
  const modes: Record<string, string> = { '.': modeOf(directory) }
  for (const name of readdirSync(directory, { recursive: true, encoding: 'utf8' }))
    modes[name] = modeOf(join(directory, name))
  return modes
}

/** Creates every type of file that a log has. */
async function fill(wal: Wal<string>): Promise<void> {
  for (let n = 1; n <= 9; n++) await wal.append(`entry ${n}`)
  await wal.consumer('reader').checkpoint(3)
  await wal.truncateAfter(8)
  await wal.backup(join(base, 'backup'))
}

const openHere = (options: WalOptions) => openLog(join(base, 'log'), { rotation: { maxEntries: 2 }, ...options })

describe.runIf(HAS_FILE_MODES)('fileMode', () => {
  it.each([
    [undefined, 0o022, '600', '700', {}],
    [0o640, 0o077, '640', '750', {}],
    [0o640, 0o022, '640', '750', { format: 'ndjson' }],
    [0o664, 0o022, '664', '775', {}],
    [0o600, 0o000, '600', '700', {}],
  ] as const)('applies %o to every new file with umask %o', async (fileMode, mask, file, folder, options) => {
    process.umask(mask)
    const wal = await openHere({ ...options, ...(fileMode === undefined ? {} : { fileMode }) })
    await fill(wal)
    const modes = modesBelow(base)
    await wal.close()
    const names = Object.keys(modes).filter(name => name !== '.')
    for (const kind of [/\.wal$/, /manifest$/, /watermark$/, /lock$/, /reader$/])
      expect(names.some(name => kind.test(name))).toBe(true)
    for (const name of names)
      expect([name, modes[name]]).toEqual([name, statSync(join(base, name)).isDirectory() ? folder : file])
  })

  it.each([0o022, 0o077])('preserves an inherited setgid bit with umask %o', async mask => {
    chmodSync(base, 0o2750)
    mkdirSync(join(base, 'plain'))
    process.umask(mask)
    const wal = await openHere({ fileMode: 0o640 })
    await fill(wal)
    await wal.close()
    const groupOf = (name: string) => [name, statSync(join(base, name)).mode & 0o2000]
    const folders = ['log', 'log/consumers', 'backup']
    expect(folders.map(groupOf)).toEqual(folders.map(name => [name, groupOf('plain')[1]]))
  })

  it.each([0o640, 0o600])('preserves %o in the files and directories of a repaired log', async fileMode => {
    process.umask(0o022)
    const wal = await openHere({ fileMode })
    await fill(wal)
    await wal.close()
    const output = join(base, 'repaired')
    await repairWal(join(base, 'log'), { strategy: 'salvage', dryRun: false, output })
    const [file, folder] = fileMode === 0o640 ? ['640', '750'] : ['600', '700']
    const modes = modesBelow(output)
    expect(Object.keys(modes)).toContain(join('consumers', 'reader'))
    for (const [name, mode] of Object.entries(modes))
      expect([name, mode]).toEqual([name, statSync(join(output, name)).isDirectory() ? folder : file])
  })

  it('applies to restoreWal()', async () => {
    const wal = await openHere({})
    await wal.append('one')
    mkdirSync(join(base, 'archive'))
    const store = directoryStore(join(base, 'archive'))
    const shipper = await shipWal(wal, store)
    await shipper.flush()
    await shipper.close()
    await wal.close()
    const output = join(base, 'restored')
    await restoreWal(store, output, { fileMode: 0o640 })
    const { '.': folder, ...files } = modesBelow(output)
    expect(folder).toBe('750')
    expect(Object.keys(files).some(name => name.endsWith('.wal'))).toBe(true)
    for (const [name, mode] of Object.entries(files))
      expect([name, mode]).toEqual([name, statSync(join(output, name)).isDirectory() ? '750' : '640'])
  })

  it('warns once if the file system ignores modes', async () => {
    const warnings: object[] = []
    const logger = { debug() {}, info() {}, warn: (fields: object) => void warnings.push(fields), error() {} }
    const modeless: FileSystem = {
      ...nodeFileSystem,
      open: (path, mode, { direct = false, dsync = false } = {}) => nodeFileSystem.open(path, mode, { direct, dsync }),
    }
    const wal = await openHere({ fileMode: 0o640, logger, fileSystem: modeless })
    await fill(wal)
    await wal.close()
    expect(warnings).toHaveLength(1)
    expect(warnings[0]).toMatchObject({ wanted: '640', found: '600' })
  })

  it.each([0o400, 0o1600, 0.5, -1])('rejects the invalid mode %o', async fileMode => {
    expect(await rejection(openHere({ fileMode }))).toMatchObject({ code: 'WAL_INVALID_OPTION' })
  })
})

it('inherits no mode from a missing file', async () => {
  expect(await withAccessOf(nodeFileSystem, join(base, 'gone.wal'))).toBe(nodeFileSystem)
})
