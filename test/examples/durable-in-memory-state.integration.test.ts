// Runs the programs of examples/durable-in-memory-state through kills, damage and the documented backups.
import { cpSync, mkdirSync, readdirSync, rmSync, truncateSync } from 'node:fs'
import { basename, join } from 'node:path'
import { afterEach, beforeAll, beforeEach, expect, it, vi } from 'vitest'
import { json, openWal, snapshotStore } from 'walrus-wal'
import { backupWal } from 'walrus-wal/admin'
import { directoryStore, restoreWal, shipWal } from 'walrus-wal/ship'
import type * as SearchIndex from '../../examples/durable-in-memory-state/search-index.js'
import { compileExamples } from './compile.js'
import { importExample, runUntilKilled, workingDirectory, writeWorkload } from './harness.js'

const SEARCH_INDEX = 'durable-in-memory-state/search-index'
let compiled: string
let example: typeof SearchIndex
let root: string
let directory: string

beforeAll(async () => {
  compiled = await compileExamples('durable-state')
  example = await importExample(compiled, SEARCH_INDEX)
})
beforeEach(() => {
  root = workingDirectory()
  directory = join(root, 'index')
  vi.spyOn(console, 'warn').mockImplementation(() => {})
})
afterEach(() => void vi.restoreAllMocks())

/** Adds documents with consecutive ids, and takes a snapshot after every tenth. */
async function add(count: number) {
  const index = await example.openSearchIndex(directory)
  const first = index.search('tea').length + 1
  for (let id = first; id < first + count; id++) {
    await index.add(`${id}`, 'green tea')
    if (id % 10 === 0) await index.snapshot()
  }
  await index.close()
}

/** Also checks that no id is missing. */
async function countDocuments(path = directory): Promise<number> {
  const index = await example.openSearchIndex(path)
  const ids = index.search('tea')
  await index.close()
  expect(ids).toEqual(ids.map((_, n) => `${n + 1}`))
  return ids.length
}

const snapshots = () =>
  readdirSync(join(directory, 'snapshots'))
    .filter(name => name.endsWith('.snapshot'))
    .sort()
    .map(name => join(directory, 'snapshots', name))

it('keeps every acknowledged document of concurrent callers across kills during snapshots', async () => {
  const workload = `
    const index = await openSearchIndex(process.argv[2])
    let next = index.search('tea').length + 1
    async function write() {
      for (;;) {
        const id = next++
        await index.add(String(id), 'green tea')
        report(id)
      }
    }
    for (let caller = 0; caller < 3; caller++) write()
    for (;;) await index.snapshot()`
  const program = writeWorkload(compiled, SEARCH_INDEX, workload)
  for (let kill = 0; kill < 8; kill++) {
    const acknowledged = await runUntilKilled<number>(program, [directory], 30 + kill * 13)
    expect(await countDocuments()).toBeGreaterThanOrEqual(acknowledged.at(-1)!)
  }
})

it.each([12, 35])('recovers %i documents if the newest snapshot is damaged, and again later', async count => {
  for (const round of [1, 2]) {
    await add(count)
    truncateSync(snapshots().at(-1)!, 50)
    expect(await countDocuments()).toBe(round * count)
  }
})

it('does not open without a usable snapshot, and releases the log', async () => {
  await add(35)
  const paths = snapshots()
  for (const path of paths) truncateSync(path, 50)
  for (const path of paths) await expect(countDocuments()).rejects.toThrow(path)
  rmSync(join(directory, 'snapshots'), { recursive: true })
  await expect(countDocuments()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
})

it('restores a copy of the log and then the snapshots across one save, and refuses it after two', async () => {
  await add(35)
  for (const name of ['one', 'two']) {
    mkdirSync(join(root, name))
    await backupWal(join(directory, 'log'), join(root, name, 'log'))
  }
  for (const name of ['one', 'two']) {
    await add(10)
    cpSync(join(directory, 'snapshots'), join(root, name, 'snapshots'), { recursive: true })
  }
  expect(await countDocuments(join(root, 'one'))).toBe(35)
  await expect(countDocuments(join(root, 'two'))).rejects.toThrow('it includes entries that are not in the log')
})

it('restores a backup that the writer took, and an archive with the snapshots that were copied', async () => {
  for (const name of ['archive', 'restored']) mkdirSync(join(root, name))
  const archive = directoryStore(join(root, 'archive'))
  await using wal = await openWal(join(root, 'log'), { encoding: json() })
  const shipper = await shipWal(wal, archive)
  const local = snapshotStore(join(root, 'snapshots'))
  const ids = new Set<string>()
  const state = new Map([['tea', ids]])
  for (let n = 1; n <= 35; n++) {
    const index = await wal.append({ id: `${n}`, words: ['tea'] })
    ids.add(`${n}`)
    if (n % 10 !== 0) continue
    const { retainFrom } = await local.prune(wal, { keep: 1 })
    await shipper.waitForShipped(retainFrom - 1)
    await wal.truncateBefore(retainFrom)
    const { path } = await local.save(wal, index, state)
    cpSync(path, join(root, 'restored/snapshots', basename(path)))
  }
  await shipper.close()
  await restoreWal(archive, join(root, 'restored/log'))
  expect(await countDocuments(join(root, 'restored'))).toBe(35)

  await snapshotStore(join(root, 'backup/snapshots')).save(wal, wal.lastIndex, state)
  await wal.backup(join(root, 'backup/log'))
  expect(await countDocuments(join(root, 'backup'))).toBe(35)
})
