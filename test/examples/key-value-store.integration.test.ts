import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, existsSync, mkdirSync, readdirSync, rmSync, statSync, truncateSync } from 'node:fs'
import { basename, join } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { afterEach, beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { json, openWal, snapshotStore } from 'walrus-wal'
import { backupWal } from 'walrus-wal/admin'
import { directoryStore, restoreWal, shipWal } from 'walrus-wal/ship'
import { openStore } from '../../examples/durable-in-memory-state/key-value-store.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { compileExamples } from './compile.js'

type Store = Awaited<ReturnType<typeof openStore>>
const MiB = 1 << 20
const keys = Array.from({ length: 10 }, (_, n) => `k${n}`)
let compiled: string
let root: string
let directory: string

beforeAll(async () => {
  compiled = pathToFileURL(join(await compileExamples('key-value'), 'durable-in-memory-state/key-value-store.js')).href
})
beforeEach(() => {
  root = tempDirectory('key-value')
  directory = join(root, 'store')
  vi.spyOn(console, 'warn').mockImplementation(() => {})
})
afterEach(() => {
  vi.restoreAllMocks()
  rmSync(root, { recursive: true })
})

/** Write `n` sets one of the keys in turn, so the state shows which writes it includes. */
const write = (store: Store, n: number) => store.set(keys[n % 10]!, `${n}`.padEnd(20_000))
async function writeRange(store: Store, from: number, to: number) {
  for (let n = from; n <= to; n++) await write(store, n)
}

/** Returns the number of the last write, after checking that the state is the result of all writes up to it. */
async function lastWrite(path = directory): Promise<number> {
  const store = await openStore(path)
  const found = keys.map(key => Number(store.get(key))).sort((a, b) => a - b)
  await store.close()
  expect(found).toEqual(keys.map((_, n) => found[0]! + n))
  return found[9]!
}

const snapshots = () =>
  readdirSync(join(directory, 'snapshots'))
    .filter(name => name.endsWith('.snapshot'))
    .sort()
    .map(name => join(directory, 'snapshots', name))
const diskUse = () =>
  readdirSync(directory, { recursive: true, encoding: 'utf8' }).reduce(
    (sum, file) => sum + statSync(join(directory, file)).size,
    0,
  )

it('keeps every acknowledged write of concurrent callers across 12 kills', async () => {
  const writer = `
    const store = await (await import(process.argv[1])).openStore(process.argv[2])
    let next = Number(process.argv[3])
    for (let caller = 0; caller < 15; caller++) (async () => {
      for (let n; (n = next++); console.log(n)) await store.set('k' + (n % 10), String(n).padEnd(20_000))
    })()`
  let last = 0
  for (let kill = 0; kill < 12; kill++) {
    const args = ['--input-type=module', '-e', writer, compiled, directory, `${last + 1}`]
    const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
    onTestFinished(() => void child.kill('SIGKILL'))
    let acknowledged = 0
    // A checkpoint is due every 26 writes, so one is almost always in progress.
    createInterface(child.stdout).on('line', line => {
      acknowledged = Number(line)
      if (acknowledged >= last + 30 + kill * 13) child.kill('SIGKILL')
    })
    expect(await once(child, 'close')).toEqual([null, 'SIGKILL'])
    last = await lastWrite()
    expect(last).toBeGreaterThanOrEqual(acknowledged)
  }
})

it('has the same state before and after a restart if callers keep their objects or JSON changes them', async () => {
  const store = await openStore<{ items: unknown[]; note?: undefined }>(directory)
  const cart = { items: ['tea', new Date(0), -0], note: undefined }
  const written = store.set('cart', cart)
  cart.items.push('added during the write')
  await written
  cart.items.push('added after the write')
  store.get('cart')!.items.push('added to a read value')
  await expect(store.set('cart', { items: [Number.NaN] })).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY' })

  const expected = { items: ['tea', '1970-01-01T00:00:00.000Z', 0] }
  expect(store.get('cart')).toStrictEqual(expected)
  await store.close()
  const reopened = await openStore(directory)
  expect(reopened.get('cart')).toStrictEqual(expected)
  await reopened.close()
})

it.each([40, 200])('recovers %i writes if the newest snapshot is damaged, and again later', async count => {
  for (const round of [1, 2]) {
    const store = await openStore(directory)
    await writeRange(store, (round - 1) * count + 1, round * count)
    await store.close()
    truncateSync(snapshots().at(-1)!, 1000)
    expect(await lastWrite()).toBe(round * count)
  }
})

it('does not open without a usable snapshot, and releases the log', async () => {
  const store = await openStore(directory)
  await writeRange(store, 1, 200)
  await store.close()
  const paths = snapshots()
  for (const path of paths) truncateSync(path, 1000)
  for (const path of paths) await expect(openStore(directory)).rejects.toThrow(`${path} (checksum mismatch)`)
  rmSync(join(directory, 'snapshots'), { recursive: true })
  for (let run = 0; run < 2; run++) await expect(openStore(directory)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
})

it('restores backups that were taken during writes and checkpoints', async () => {
  const store = await openStore(directory)
  await writeRange(store, 1, 10)
  let [written, isDone] = [10, false]
  const writing = (async () => {
    for (; !isDone; written += 30)
      await Promise.all(Array.from({ length: 30 }, (_, n) => write(store, written + 1 + n)))
  })()
  const before: number[] = []
  for (let n = 0; n < 6; n++) {
    before.push(written)
    await store.backup(join(root, `backup-${n}`))
    await vi.waitUntil(() => written > before[n]! + 30, { timeout: 60_000, interval: 1 })
  }
  isDone = true
  await writing
  await store.close()
  for (const [n, count] of before.entries())
    expect(await lastWrite(join(root, `backup-${n}`))).toBeGreaterThanOrEqual(count)
})

it('leaves no backup if it is killed during one, and replaces the remains with the next', async () => {
  const target = join(root, 'backup')
  const store = await openStore(directory)
  await writeRange(store, 1, 100)
  await store.close()
  const copier = `
    import { existsSync } from 'node:fs'
    const [, module, directory, target] = process.argv
    const store = await (await import(module)).openStore(directory)
    store.backup(target)
    while (![target, target + '.tmp'].some(path => existsSync(path + '/snapshots'))) await new Promise(setImmediate)
    process.kill(process.pid, 'SIGKILL')`
  const child = spawn(process.execPath, ['--input-type=module', '-e', copier, compiled, directory, target])
  onTestFinished(() => void child.kill('SIGKILL'))
  expect(await once(child, 'close')).toEqual([null, 'SIGKILL'])
  expect(existsSync(target)).toBe(false)

  const reopened = await openStore(directory)
  await reopened.backup(`${target}/`)
  await reopened.close()
  expect(await lastWrite(target)).toBe(100)
})

it('refuses to replace a backup, and leaves it unchanged', async () => {
  const target = join(root, 'backup')
  const store = await openStore(directory)
  await writeRange(store, 1, 10)
  await store.backup(target)
  const files = readdirSync(target, { recursive: true })
  await writeRange(store, 11, 20)
  await expect(store.backup(target)).rejects.toThrow(target)
  await store.close()
  expect(readdirSync(target, { recursive: true })).toEqual(files)
  expect(await lastWrite(target)).toBe(10)
})

it('restores a copy of the log and then the snapshots across one checkpoint, and refuses it after two', async () => {
  const store = await openStore(directory)
  await writeRange(store, 1, 100)
  await store.close()
  for (const name of ['one', 'two']) {
    mkdirSync(join(root, name))
    await backupWal(join(directory, 'log'), join(root, name, 'log'))
  }
  for (const name of ['one', 'two']) {
    const reopened = await openStore(directory)
    await reopened.set('large', name.repeat(MiB))
    await reopened.close()
    cpSync(join(directory, 'snapshots'), join(root, name, 'snapshots'), { recursive: true })
  }
  expect(await lastWrite(join(root, 'one'))).toBe(100)
  await expect(openStore(join(root, 'two'))).rejects.toThrow('it includes entries that are not in the log')
})

it('restores an archive with the snapshots that were copied before each truncation', async () => {
  for (const name of ['archive', 'restored']) mkdirSync(join(root, name))
  const archive = directoryStore(join(root, 'archive'))
  await using wal = await openWal(join(root, 'log'), { encoding: json() })
  const shipper = await shipWal(wal, archive)
  const local = snapshotStore(join(root, 'snapshots'))
  const state = new Map<string, string>()
  for (let n = 1; n <= 35; n++) {
    const index = await wal.append({ key: keys[n % 10], value: `${n}` })
    state.set(keys[n % 10]!, `${n}`)
    if (n % 10 !== 0) continue
    const { path } = await local.save(wal, index, state)
    await shipper.waitForShipped(index)
    cpSync(path, join(root, 'restored/snapshots', basename(path)))
    await wal.truncateBefore((await local.prune(wal)).retainFrom)
  }
  await shipper.close()
  await restoreWal(archive, join(root, 'restored/log'))
  expect(await lastWrite(join(root, 'restored'))).toBe(35)
})

it('keeps its disk use proportional to the state as that grows, churns and shrinks', async () => {
  const value = 'x'.repeat(100_000)
  async function diskUseAfter(count: number, change: (store: Store, n: number) => Promise<void>) {
    const store = await openStore(directory)
    for (let n = 0; n < count; n++) await change(store, n)
    await store.close()
    return diskUse()
  }
  // Two snapshots, the log since the older one, and a partly truncated and a preallocated segment.
  const limit = (stateBytes: number) => 4 * stateBytes + 5 * MiB
  expect(await diskUseAfter(300, (store, n) => store.set(`k${n % 2}`, value))).toBeLessThan(limit(200_000))
  expect(await diskUseAfter(600, (store, n) => store.set(`k${n % 100}`, value))).toBeLessThan(limit(10_000_000))
  expect(await diskUseAfter(100, (store, n) => store.delete(`k${n}`))).toBeLessThan(limit(MiB))
})
