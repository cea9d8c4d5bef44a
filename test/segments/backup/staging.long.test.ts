import { firstValueFrom } from 'rxjs'
import { expect, it, vi } from 'vitest'
import { backupWal } from '../../../src/extensions/admin/backup.js'
import { restoreWal, shipWal } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openWal, type Progress, text, WalError } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { succeeds } from '../../../src/util/promises.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { walError } from '../../helpers/waiting.js'

const encoding = text()

async function setup() {
  const fileSystem = new SimulatedFileSystem()
  const store = new MemoryStore()
  await using wal = await openWal('/log', { encoding, fileSystem })
  await wal.appendBatch(['a', 'b'])
  const sender = wal.consumer('sender')
  await sender.seek(2)
  await sender.checkpoint()
  await (await shipWal(wal, store)).close()
  return { fileSystem, store }
}

it('lets one of two promotions succeed, whenever the second starts', async () => {
  for (let startAt = 1, count = 1; startAt <= count; startAt++) {
    const { fileSystem, store } = await setup()
    const results: boolean[] = []
    const promote = async () => {
      results.push(await succeeds(restoreWal(store, '/restored', { fileSystem, promote: true })))
    }
    count = 0
    fileSystem.slow = () => (++count === startAt ? promote() : undefined)
    await promote()
    fileSystem.slow = undefined

    expect(results.filter(Boolean)).toHaveLength(1)
    expect((await fileSystem.list('/')).sort()).toEqual(['log', 'restored'])
    await using wal = await openWal('/restored', { encoding, fileSystem })
    expect(await wal.replay().toArray()).toMatchObject([{ data: 'a' }, { data: 'b' }])
    // This rejects if the failed promotion has fenced the other.
    await (await shipWal(wal, store)).close()
  }
})

it('refuses a backup while another has the same target', async () => {
  const { fileSystem } = await setup()
  const backUp = () => backupWal('/log', '/copy', { fileSystem })
  let refusal: unknown
  fileSystem.slow = async ({ kind, path }) => {
    if (kind !== 'rename' || path !== '/copy.tmp') return
    fileSystem.slow = undefined
    refusal = await backUp().catch(error => error)
  }

  expect(await backUp()).toMatchObject({ lastIndex: 2 })
  expect(refusal).toMatchObject({ code: 'WAL_IO', message: expect.stringContaining('is in progress') })
})

it('can be repeated after a kill while it clears an earlier run', async () => {
  const { fileSystem } = await setup()
  await fileSystem.createDirectory('/copy.tmp')
  fileSystem.place('/copy.tmp/draft.tmp', Buffer.from('walrus-wal: unfinished backup to copy\n'))
  await fileSystem.createDirectory('/copy.tmp/consumers')
  fileSystem.place('/copy.tmp/consumers/sender', Buffer.from('old'))
  const images: SimulatedFileSystem[] = []
  fileSystem.slow = ({ path }) =>
    void (path.endsWith('.tmp/draft.tmp') && images.push(fileSystem.killImage({ seed: 0 })))
  await backupWal('/log', '/copy', { fileSystem })

  expect(images).not.toEqual([])
  for (const image of images) await backupWal('/log', '/copy', { fileSystem: image })
})

const publishesManifest = ({ kind, path }: { kind: string; path: string }) =>
  kind === 'unlink' && path === '/monday.tmp/manifest.tmp'

/** What a kill leaves when the backup to /monday is complete, but does not have its name yet. */
async function killedBackup(): Promise<SimulatedFileSystem> {
  const { fileSystem } = await setup()
  let image: SimulatedFileSystem | undefined
  fileSystem.slow = operation => {
    if (publishesManifest(operation)) image = fileSystem.killImage({ seed: 0 })
  }
  await backupWal('/log', '/monday', { fileSystem })
  return image!
}

it.each(['backupWal()', 'wal.backup()'])('%s deletes what a killed backup with another name has left', async call => {
  const fileSystem = await killedBackup()
  await fileSystem.createDirectory('/notes.tmp')
  await using wal = await openWal('/log', { encoding, fileSystem })
  await (call === 'backupWal()' ? backupWal('/log', '/tuesday', { fileSystem }) : wal.backup('/tuesday'))

  expect((await fileSystem.list('/')).sort()).toEqual(['log', 'notes.tmp', 'tuesday'])
})

it("neither locks nor deletes another log's killed backup", async () => {
  const fileSystem = await killedBackup()
  await using other = await openWal('/other', { encoding, fileSystem })
  const lock = vi.spyOn(fileSystem, 'lock')
  await other.backup('/first')
  await backupWal('/other', '/second', { fileSystem })

  expect(lock.mock.calls.map(([path]) => path)).toEqual(['/first.tmp.lock', '/second.tmp.lock'])
  expect(await fileSystem.list('/')).toContain('monday.tmp')
})

it('deletes a killed backup whose marker names no log only if it has the same target', async () => {
  const fileSystem = await killedBackup()
  fileSystem.place('/monday.tmp/draft.tmp', Buffer.from(`walrus-wal: unfinished backup to monday\n${'7'.repeat(32)}\n`))
  await backupWal('/log', '/tuesday', { fileSystem })
  expect(await fileSystem.list('/')).toContain('monday.tmp')

  await backupWal('/log', '/monday', { fileSystem })
  expect((await fileSystem.list('/')).sort()).toEqual(['log', 'monday', 'tuesday'])
})

it.each(['manifest', '.wal', 'consumers/sender', '.snapshot'])('fails if %s is deleted from the copy', async suffix => {
  const { fileSystem } = await setup()
  await using wal = await openWal('/log', { encoding, fileSystem })
  await firstValueFrom(scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1 }))
  let victim: string | undefined
  let isVerified = false
  fileSystem.slow = async ({ kind, path }) => {
    if (path.startsWith('/copy.tmp/') && path.endsWith(suffix)) victim = path
    if (isVerified && kind === 'syncDirectory') {
      fileSystem.slow = undefined
      await fileSystem.unlink(victim!)
    }
  }
  const onProgress = ({ done, total }: Progress) => void (isVerified = done === total)

  await expect(backupWal('/log', '/copy', { fileSystem, onProgress })).rejects.toThrow('was deleted during the backup')
  expect(await fileSystem.list('/')).toEqual(['log'])
})

it('keeps a killed backup that it is copying', async () => {
  const fileSystem = await killedBackup()
  expect(await backupWal('/monday.tmp', '/rescued', { fileSystem })).toMatchObject({ lastIndex: 2 })
  expect(await fileSystem.list('/')).toContain('monday.tmp')
})

it('leaves a running backup with another name alone', async () => {
  const { fileSystem } = await setup()
  fileSystem.slow = async operation => {
    if (publishesManifest(operation)) await backupWal('/log', '/tuesday', { fileSystem })
  }
  await backupWal('/log', '/monday', { fileSystem })

  expect((await fileSystem.list('/')).sort()).toEqual(['log', 'monday', 'tuesday'])
})

it.each([
  new WalError('WAL_IO', 'Cannot lock'),
  Object.assign(new Error('Access has been restricted'), { code: 'ERR_ACCESS_DENIED' }),
])("works without file locks ($code), but then does not clear another run's directory", async failure => {
  const { fileSystem } = await setup()
  vi.spyOn(fileSystem, 'lock').mockRejectedValue(failure)
  expect(await backupWal('/log', '/first', { fileSystem })).toMatchObject({ lastIndex: 2 })

  await fileSystem.createDirectory('/copy.tmp')
  fileSystem.place('/copy.tmp/draft.tmp', Buffer.from('walrus-wal: unfinished backup to copy\n'))
  const error = await walError(backupWal('/log', '/copy', { fileSystem }), 'WAL_IO')
  expect(error.message).toContain('no file locks')
  expect(await fileSystem.list('/copy.tmp')).toEqual(['draft.tmp'])
})

it('refuses to use a file with content as its lock, and reuses an empty one', async () => {
  const { fileSystem, store } = await setup()
  fileSystem.place('/copy.tmp.lock', Buffer.from('notes'))
  await walError(restoreWal(store, '/copy', { fileSystem }), 'WAL_IO')
  const error = await walError(backupWal('/log', '/copy', { fileSystem }), 'WAL_IO')
  expect(error.message).toContain('/copy.tmp.lock exists')
  expect(Buffer.from(fileSystem.contents('/copy.tmp.lock')).toString()).toBe('notes')

  fileSystem.place('/copy.tmp.lock', Buffer.alloc(0))
  await backupWal('/log', '/copy', { fileSystem })
  expect((await fileSystem.list('/')).sort()).toEqual(['copy', 'log'])
})
