// Runs the programs of examples/durable-in-memory-state through kills, damage and the documented backups.
import { mkdirSync, readdirSync, rmSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeAll, beforeEach, expect, it, vi } from 'vitest'
import { json, openWal, snapshotStore } from 'walrus-wal'
import { backupWal } from 'walrus-wal/admin'
import { directoryStore, restoreWal, shipWal } from 'walrus-wal/ship'
import type * as SearchIndex from '../../examples/durable-in-memory-state/search-index.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { importExample, runUntilKilled, workingDirectory, writeWorkload } from '../helpers/samples/run-examples.js'

const SEARCH_INDEX = 'durable-in-memory-state/search-index'
const SNAPSHOTS = 'log/snapshots/words'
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
  readdirSync(join(directory, SNAPSHOTS))
    .filter(name => name.endsWith('.snapshot'))
    .sort()
    .map(name => join(directory, SNAPSHOTS, name))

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
  rmSync(join(directory, SNAPSHOTS), { recursive: true })
  await expect(countDocuments()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
})

it('restores a plain backup, even after the original has replaced both snapshots', async () => {
  await add(35)
  mkdirSync(join(root, 'backup'))
  await backupWal(join(directory, 'log'), join(root, 'backup/log'))
  await add(20)
  expect(await countDocuments(join(root, 'backup'))).toBe(35)
})

it('restores a backup that the writer took, and an archive', async () => {
  for (const name of ['archive', 'restored', 'backup']) mkdirSync(join(root, name))
  const archive = directoryStore(join(root, 'archive'))
  await using wal = await openWal(join(root, 'log'), { encoding: json() })
  const shipper = await shipWal(wal, archive)
  const local = snapshotStore(join(root, SNAPSHOTS))
  const ids = new Set<string>()
  const state = new Map([['tea', ids]])
  for (let n = 1; n <= 35; n++) {
    const index = await wal.append({ id: `${n}`, words: ['tea'] })
    ids.add(`${n}`)
    if (n % 10 !== 0) continue
    const { retainFrom } = await local.prune(wal, { keep: 1 })
    await shipper.waitForShipped(retainFrom - 1)
    await wal.truncateBefore(retainFrom, { keepHeld: false })
    await local.save(wal, index, state)
  }
  await shipper.close()
  await restoreWal(archive, join(root, 'restored/log'))
  expect(await countDocuments(join(root, 'restored'))).toBe(35)

  await wal.backup(join(root, 'backup/log'))
  expect(await countDocuments(join(root, 'backup'))).toBe(35)
})
