import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { basename, join } from 'node:path'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { directoryStore, restoreWal, shipWal, verifyArchive } from '../../src/extensions/ship/index.js'
import { json, openWal, snapshotStore } from '../../src/index.js'
import { isGzip } from '../helpers/compressed.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/**
 * Everything that a deployment of release 0.1 keeps on disk: a compressed and compacted log with a checkpoint, a snapshot,
 * a backup, and a plain and an encrypted archive. Every later release must read them, so never regenerate them.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.1-deployment')
const encoding = json<string>()
const key = () => Buffer.alloc(32, 7)
/** Long enough that a segment is worth compressing. */
const payload = (name: string) => name.repeat(2000)

async function write(): Promise<void> {
  rmSync(FOLDER, { recursive: true, force: true })
  const wal = await openWal(join(FOLDER, 'log'), { encoding, reserveBytes: 0 })
  await wal.append(payload('erased'), { key: 'gone' })
  await wal.append(payload('first'), { key: 'kept', headers: { h: '1' }, producer: { id: 'source', sequence: 7 } })
  await wal.deleteKey('gone', 'tombstone')
  await wal.compact({ compress: true })
  await wal.append('second', { key: 'kept' })
  await wal.consumer('view').checkpoint(3)
  await snapshotStore(join(FOLDER, 'snapshots')).save(wal, 4, { count: 2 })
  await wal.backup(join(FOLDER, 'backup'))
  const archives = { archive: {}, encrypted: { compression: 'brotli', encryption: { keyId: 'one', key } } } as const
  for (const [name, options] of Object.entries(archives)) {
    mkdirSync(join(FOLDER, name))
    await (await shipWal(wal, directoryStore(join(FOLDER, name)), options)).close()
  }
  await wal.close()
  // A lock file names the machine that wrote it.
  for (const path of readdirSync(FOLDER, { recursive: true, encoding: 'utf8' }))
    if (basename(path) === 'lock') rmSync(join(FOLDER, path))
}

function copyOfDeployment(): string {
  const root = tempDirectory('golden')
  onTestFinished(() => rmSync(root, { recursive: true }))
  cpSync(FOLDER, root, { recursive: true })
  return root
}

async function expectContents(root: string, name: string): Promise<void> {
  expect((await verifyWal(join(root, name))).findings).toEqual([])
  await using wal = await openWal(join(root, name), { encoding })
  expect(await wal.replay().toArray()).toMatchObject([
    { index: 2, key: 'kept', version: 1, headers: { h: '1' }, data: payload('first') },
    { index: 3, key: 'gone', version: 2, firstVersion: 3, data: 'tombstone' },
    { index: 4, key: 'kept', version: 2, data: 'second' },
  ])
  await expect(wal.get(1)).rejects.toMatchObject({ code: 'WAL_ERASED' })
  expect(await wal.keys().toArray()).toEqual(['kept'])
  expect(await wal.producers()).toMatchObject([{ id: 'source', sequence: 7n }])
  expect(wal.consumer('view').checkpointIndex).toBe(3)
  expect(await snapshotStore(join(root, 'snapshots')).load(wal)).toMatchObject({ index: 4, state: { count: 2 } })
  expect(await wal.append('third', { key: 'kept', expectedVersion: 2 })).toBe(5)
}

describe('the files of release 0.1', () => {
  if (process.env['WALRUS_GOLDEN'] === 'deployment') beforeAll(write)

  it.each(['log', 'backup'])('open as a %s with a compressed segment', async name => {
    const root = copyOfDeployment()
    const [oldest] = readdirSync(join(root, name))
      .filter(file => file.endsWith('.wal'))
      .sort()
    expect(isGzip(readFileSync(join(root, name, oldest!)))).toBe(true)
    await expectContents(root, name)
  })

  it.each([
    ['archive', {}],
    ['encrypted', { encryptionKey: key }],
  ])('are restored from the directory %s', async (name, options) => {
    const root = copyOfDeployment()
    const store = directoryStore(join(root, name))
    expect((await verifyArchive(store, { ...options, full: true })).findings).toEqual([])
    await restoreWal(store, join(root, 'restored'), options)
    await expectContents(root, 'restored')
  })
})
