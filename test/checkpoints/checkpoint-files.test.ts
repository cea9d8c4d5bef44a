import { copyFileSync, cpSync, existsSync, readdirSync, renameSync, rmSync, unlinkSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { FileSystem } from '../../src/common/backend/file-system.js'
import type { Wal } from '../../src/common/types/log.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { inspectWal } from '../../src/extensions/admin/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { followWal, text } from '../../src/index.js'
import { expectToolsAgree } from '../helpers/agreement.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { IS_WINDOWS } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { walError } from '../helpers/waiting.js'

let base: string
let directory: string
beforeEach(() => {
  base = tempDirectory('checkpoints')
  directory = join(base, 'log')
})
afterEach(async () => {
  await expectToolsAgree(directory)
  rmSync(base, { recursive: true, force: true })
})

const keep = closeAfterEach(() => undefined)

const openOnDisk = async (options: WalOptions = {}, path = directory) => keep(await openLog(path, options))

async function openFilled(options: WalOptions = {}): Promise<Wal<string>> {
  const wal = await openOnDisk(options)
  await wal.appendBatch(['1', '2', '3', '4', '5', '6'])
  return wal
}

function replace(path: string): void {
  cpSync(path, `${path}.copy`, { recursive: true })
  renameSync(path, `${path}.old`)
  renameSync(`${path}.copy`, path)
  rmSync(`${path}.old`, { recursive: true })
}

/** Changes that another program can make while the checkpoint file is open. */
const incidents: [string, (folder: string) => void][] = [
  ['its file is replaced by a copy', folder => replace(join(folder, 'view'))],
  ['its file is removed', folder => unlinkSync(join(folder, 'view'))],
]
// Windows refuses to rename over an open file, and to rename its directory.
if (!IS_WINDOWS) {
  incidents.push(
    ['its file is replaced by an older one', folder => renameSync(join(folder, '.older'), join(folder, 'view'))],
    ['its directory is replaced by a copy', folder => replace(folder)],
  )
}

describe('checkpoint()', () => {
  it.each(incidents)('survives a restart after %s', async (_what, tamper) => {
    const wal = await openFilled()
    const elsewhere = join(base, 'elsewhere')
    const follower = keep(await followWal(directory, { encoding: text() }))
    for (const [log, folder, options] of [
      [wal, join(directory, 'consumers'), {}],
      [wal, join(base, 'own'), { directory: join(base, 'own') }],
      [follower, elsewhere, { directory: elsewhere }],
    ] as const) {
      const consumer = log.consumer('view', options)
      await consumer.checkpoint(2)
      copyFileSync(join(folder, 'view'), join(folder, '.older'))
      await consumer.checkpoint(3)
      tamper(folder)
      await consumer.checkpoint(5)
      await consumer.close()
    }
    await follower.close()
    await wal.close()
    const reopened = await openOnDisk()
    expect(reopened.consumer('view').checkpointIndex).toBe(5)
    expect(reopened.consumer('view', { directory: join(base, 'own') }).checkpointIndex).toBe(5)
    expect(reopened.consumer('view', { directory: elsewhere }).checkpointIndex).toBe(5)
  })

  it('recreates its directory if it was deleted', async () => {
    const wal = await openFilled()
    const own = join(base, 'own')
    const consumer = wal.consumer('view', { directory: own })
    await consumer.checkpoint(2)
    rmSync(own, { recursive: true })
    await consumer.checkpoint(5)
    await wal.close()
    expect((await openOnDisk()).consumer('view', { directory: own }).checkpointIndex).toBe(5)
  })

  it('does not overwrite a checkpoint of another log that replaced its file', async () => {
    const wal = await openFilled()
    const other = await openOnDisk({}, join(base, 'other'))
    await other.append('1')
    const [own, others] = [join(base, 'own'), join(base, 'others')]
    const consumer = wal.consumer('view', { directory: own })
    await consumer.checkpoint(2)
    await other.consumer('view', { directory: others }).checkpoint(1)
    // Windows cannot rename over an open file.
    renameSync(join(own, 'view'), join(base, 'replaced'))
    renameSync(join(others, 'view'), join(own, 'view'))
    await walError(consumer.checkpoint(5), 'WAL_MISMATCH')
    await walError(consumer.checkpoint(6), 'WAL_MISMATCH')
    await consumer.close().catch(() => undefined)
    expect(other.consumer('view', { directory: own }).checkpointIndex).toBe(1)
  })
})

/** A case-preserving, case-insensitive file system, like exFAT, NTFS and APFS. */
const caseInsensitive: FileSystem = (() => {
  const found = (path: string): string => {
    const names = readdirSyncOrNone(dirname(path))
    const name = names.find(each => each.toLowerCase() === basename(path).toLowerCase())
    return name === undefined ? path : join(dirname(path), name)
  }
  return {
    ...nodeFileSystem,
    open: (path, ...rest) => nodeFileSystem.open(found(path), ...rest),
    openSync: (path, ...rest) => nodeFileSystem.openSync(found(path), ...rest),
    stat: path => nodeFileSystem.stat(found(path)),
    unlink: path => nodeFileSystem.unlink(found(path)),
    identify: paths => nodeFileSystem.identify!(paths.map(found)),
    rename: (from, to) => nodeFileSystem.rename(found(from), found(to)),
    link: (from, to) => nodeFileSystem.link(found(from), found(to)),
  }
})()

function readdirSyncOrNone(path: string): string[] {
  try {
    return readdirSync(path)
  } catch {
    return []
  }
}

describe('consumer names that differ only in case', () => {
  it('are independent on a case-sensitive file system', async ({ skip }) => {
    const wal = await openFilled()
    skip(existsSync(join(base, 'LOG')), 'the file system ignores case, as NTFS and APFS do by default')
    await wal.consumer('orders').checkpoint(2)
    await wal.consumer('Orders').checkpoint(5)
    await wal.close()
    const reopened = await openOnDisk()
    expect(['orders', 'Orders'].map(name => reopened.consumer(name).checkpointIndex)).toEqual([2, 5])
  })

  it.each([{}, { directory: 'own' }])(
    'are rejected on a case-insensitive file system, with options %o',
    async variant => {
      const options = variant.directory === undefined ? {} : { directory: join(base, variant.directory) }
      let wal = await openFilled({ fileSystem: caseInsensitive })
      const first = wal.consumer('orders', options)
      await first.checkpoint(4)
      expect(() => wal.consumer('Orders', options)).toThrow(/consumer 'orders'/)
      await wal.close()
      wal = await openOnDisk({ fileSystem: caseInsensitive })
      expect(() => wal.consumer('ORDERS', options)).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
      expect(wal.consumer('orders', options).checkpointIndex).toBe(4)
    },
  )

  it("cannot delete each other's checkpoint", async () => {
    const wal = await openFilled({ fileSystem: caseInsensitive })
    await wal.consumer('orders').checkpoint(4)
    await walError(wal.deleteConsumer('Orders'), 'WAL_INVALID_OPTION')
    expect((await inspectWal(directory)).consumers).toHaveLength(1)
  })

  it('conflict at the first checkpoint if neither has a file yet', async () => {
    const wal = await openFilled({ fileSystem: caseInsensitive })
    const [lower, upper] = [wal.consumer('orders'), wal.consumer('Orders')]
    const outcomes = await Promise.allSettled([lower.checkpoint(4), upper.checkpoint(2)])
    expect(outcomes).toEqual([
      { status: 'fulfilled', value: undefined },
      { status: 'rejected', reason: expect.objectContaining({ code: 'WAL_INVALID_OPTION' }) },
    ])
    await walError(upper.checkpoint(3), 'WAL_INVALID_OPTION')
    await walError(upper.seek(2), 'WAL_INVALID_OPTION')
    await walError(upper.checkpoint(3), 'WAL_INVALID_OPTION')
    await wal.close().catch(() => undefined)
    const consumers = (await inspectWal(directory)).consumers.map(({ name, checkpointIndex }) => [
      name,
      checkpointIndex,
    ])
    expect(consumers).toEqual([['orders', 4]])
  })
})
