import { copyFileSync, cpSync, mkdtempSync, readdirSync, renameSync, rmSync, unlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { Wal, WalOptions } from '../../src/core/types.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import type { FileSystem } from '../../src/file-system/types.js'
import { followWal, inspectWal, text } from '../../src/index.js'
import { expectToolsAgree } from '../helpers/agreement.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'

let base: string
let directory: string
beforeEach(() => {
  base = mkdtempSync(join(tmpdir(), 'walrus-places-'))
  directory = join(base, 'log')
})
afterEach(async () => {
  await expectToolsAgree(directory)
  rmSync(base, { recursive: true, force: true })
})

const keep = closeAfterEach(() => undefined)

const openHere = async (options: WalOptions = {}, path = directory) => keep(await openLog(path, options))

async function openFilled(options: WalOptions = {}): Promise<Wal<string>> {
  const wal = await openHere(options)
  await wal.appendBatch(['1', '2', '3', '4', '5', '6'])
  return wal
}

function replace(path: string): void {
  cpSync(path, `${path}.copy`, { recursive: true })
  renameSync(path, `${path}.old`)
  renameSync(`${path}.copy`, path)
  rmSync(`${path}.old`, { recursive: true })
}

/** What tools do to a place where consumers keep how far they have come, while one of them has its file open. */
const incidents: [string, (place: string) => void][] = [
  ['its file is replaced by a copy', place => replace(join(place, 'view'))],
  ['its file is replaced by an older one', place => renameSync(join(place, '.older'), join(place, 'view'))],
  ['its file is removed', place => unlinkSync(join(place, 'view'))],
  ['its directory is replaced by a copy', place => replace(place)],
]

describe('a checkpoint that is stored after', () => {
  it.each(incidents)('%s is found again, in the log and elsewhere', async (_what, happens) => {
    const wal = await openFilled()
    const elsewhere = join(base, 'elsewhere')
    const follower = keep(await followWal(directory, { encoding: text() }))
    for (const [log, place, options] of [
      [wal, join(directory, 'consumers'), {}],
      [wal, join(base, 'own'), { directory: join(base, 'own') }],
      [follower, elsewhere, { directory: elsewhere }],
    ] as const) {
      const consumer = log.consumer('view', options)
      await consumer.checkpoint(2)
      copyFileSync(join(place, 'view'), join(place, '.older'))
      await consumer.checkpoint(3)
      happens(place)
      await consumer.checkpoint(5)
      await consumer.close()
    }
    await follower.close()
    await wal.close()
    const again = await openHere()
    expect(again.consumer('view').checkpointIndex).toBe(5)
    expect(again.consumer('view', { directory: join(base, 'own') }).checkpointIndex).toBe(5)
    expect(again.consumer('view', { directory: elsewhere }).checkpointIndex).toBe(5)
  })

  it('its place elsewhere is removed is found again', async () => {
    const wal = await openFilled()
    const own = join(base, 'own')
    const consumer = wal.consumer('view', { directory: own })
    await consumer.checkpoint(2)
    rmSync(own, { recursive: true })
    await consumer.checkpoint(5)
    await wal.close()
    expect((await openHere()).consumer('view', { directory: own }).checkpointIndex).toBe(5)
  })

  it('that of another log took its place is refused, and leaves that one alone', async () => {
    const wal = await openFilled()
    const other = await openHere({}, join(base, 'other'))
    await other.append('1')
    const [own, others] = [join(base, 'own'), join(base, 'others')]
    const consumer = wal.consumer('view', { directory: own })
    await consumer.checkpoint(2)
    await other.consumer('view', { directory: others }).checkpoint(1)
    renameSync(join(others, 'view'), join(own, 'view'))
    await walError(consumer.checkpoint(5), 'WAL_MISMATCH')
    await walError(consumer.checkpoint(6), 'WAL_MISMATCH')
    await consumer.close().catch(() => undefined)
    expect(other.consumer('view', { directory: own }).checkpointIndex).toBe(1)
  })
})

/** A file system that keeps names as they were given, and finds them whatever their case, as exFAT, NTFS and APFS mostly do. */
const folding: FileSystem = (() => {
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
    identifySync: paths => nodeFileSystem.identifySync!(paths.map(found)),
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

describe('consumers whose names differ in upper and lower case only', () => {
  it('are two where the file system tells them apart', async () => {
    const wal = await openFilled()
    await wal.consumer('orders').checkpoint(2)
    await wal.consumer('Orders').checkpoint(5)
    await wal.close()
    const again = await openHere()
    expect(['orders', 'Orders'].map(name => again.consumer(name).checkpointIndex)).toEqual([2, 5])
  })

  it.each([{}, { directory: 'own' }])(
    '%o: the second is refused where it does not, and the first keeps its place',
    async given => {
      const options = given.directory === undefined ? {} : { directory: join(base, given.directory) }
      let wal = await openFilled({ fileSystem: folding })
      const first = wal.consumer('orders', options)
      await first.checkpoint(4)
      expect(() => wal.consumer('Orders', options)).toThrow(/consumer 'orders'/)
      await wal.close()
      wal = await openHere({ fileSystem: folding })
      expect(() => wal.consumer('ORDERS', options)).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
      expect(wal.consumer('orders', options).checkpointIndex).toBe(4)
    },
  )

  it('are not deleted for each other', async () => {
    const wal = await openFilled({ fileSystem: folding })
    await wal.consumer('orders').checkpoint(4)
    await walError(wal.deleteConsumer('Orders'), 'WAL_INVALID_OPTION')
    expect((await inspectWal(directory)).consumers).toHaveLength(1)
  })

  it('are told of it at their first checkpoint where neither had one before', async () => {
    const wal = await openFilled({ fileSystem: folding })
    const [small, large] = [wal.consumer('orders'), wal.consumer('Orders')]
    const outcomes = await Promise.allSettled([small.checkpoint(4), large.checkpoint(2)])
    expect(outcomes).toEqual([
      { status: 'fulfilled', value: undefined },
      { status: 'rejected', reason: expect.objectContaining({ code: 'WAL_INVALID_OPTION' }) },
    ])
    await walError(large.checkpoint(3), 'WAL_INVALID_OPTION')
    large.seek(2)
    await walError(large.checkpoint(3), 'WAL_INVALID_OPTION')
    await wal.close().catch(() => undefined)
    const consumers = (await inspectWal(directory)).consumers.map(({ name, checkpointIndex }) => [
      name,
      checkpointIndex,
    ])
    expect(consumers).toEqual([['orders', 4]])
  })
})
