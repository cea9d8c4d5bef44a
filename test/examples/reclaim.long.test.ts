import { readFileSync, rmSync } from 'node:fs'
import { expect, it, onTestFinished, vi } from 'vitest'
import * as Y from 'yjs'
import { fold, readKey, reclaim, yieldToFold } from '../../examples/integrations/reclaim.js'
import { openDocuments } from '../../examples/integrations/yjs-store.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import type { Entry, Wal } from '../../src/index.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { walError } from '../helpers/waiting.js'

const track = closeAfterEach(() => undefined)
const open = async (fs = new SimulatedFileSystem()) => track(await openLog(fs, { reserveBytes: 0 }))
const join = (entries: Entry<string>[]) => [{ data: entries.map(({ data }) => data).join('') }]
const read = async (wal: Wal<string>, key: string) => join(await wal.replay({ key }).toArray())[0]!.data

/** Appends 200 KB, and replaces it with one byte. */
async function addGarbage(wal: Wal<string>): Promise<void> {
  await wal.appendBatch(new Array(200).fill('x'.repeat(1000)), { key: 'busy' })
  await wal.append('y', { key: 'busy', deletes: 'earlier' })
}

it('imports only walrus-wal', () => {
  const source = readFileSync(fromRoot('examples/integrations/reclaim.ts'), 'utf8')
  expect(source.match(/(?<=from ')[^']+/g)).toEqual(['walrus-wal'])
})

it('folds a key that gets entries during every merge, and keeps them', async () => {
  const wal = await open()
  await wal.append('0', { key: 'k' })
  for (const digit of '123') {
    const slowMerge = (entries: Entry<string>[]) => wal.append(digit, { key: 'k' }).then(() => join(entries))
    expect(await fold(wal, 'k', slowMerge)).toBe(true)
  }
  expect((await wal.replay({ key: 'k' }).toArray()).map(({ data }) => data)).toEqual(['012', '3'])
})

it.each([
  ['yield to it', true],
  ['do not yield', false],
])('keeps the order of appends that never pause during a fold, and %s', async (_, yields) => {
  const wal = await open()
  await wal.append('0,', { key: 'k' })
  const appends: Promise<unknown>[] = []
  const appendNext = async (n: number) => {
    if (yields) await yieldToFold(wal, 'k')
    return wal.append(`${n},`, { key: 'k' })
  }

  // Every attempt finds an append in flight, unless that is held back.
  const appendEntries = wal.appendEntries.bind(wal)
  vi.spyOn(wal, 'appendEntries').mockImplementation(async entries => {
    appends.push(appendNext(appends.length + 1))
    await Promise.resolve()
    return appendEntries(entries)
  })
  expect(await fold(wal, 'k', join)).toBe(yields)

  await Promise.all([...appends, appendNext(appends.length + 1)])
  expect(await read(wal, 'k')).toBe(Array.from({ length: appends.length + 2 }, (_, n) => `${n},`).join(''))
})

it.each([false, true])(
  'does not bring back a key that is deleted during the merge (truncated: %s)',
  async truncates => {
    const wal = await open()
    await wal.append('old', { key: 'k' })
    const isFolded = await fold(wal, 'k', async entries => {
      await wal.deleteKey('k', '')
      if (truncates) await reclaim(wal)
      await wal.append('new', { key: 'k' })
      return entries
    })
    expect([isFolded, await read(wal, 'k')]).toEqual([false, 'new'])
  },
)

it('keeps the log near the size of its live data, despite an idle key', async () => {
  const wal = await open()
  await wal.append('idle', { key: 'idle' })
  for (let round = 0; round < 5; round++) {
    await addGarbage(wal)
    await reclaim(wal)
    expect(wal.stats().usedBytes).toBeLessThan(10_000)
  }

  const { lastIndex } = wal
  await reclaim(wal)
  expect([wal.lastIndex, await read(wal, 'idle')]).toEqual([lastIndex, 'idle'])
})

it('moves keys unmerged whose merged entry would be too large', async () => {
  const wal = track(await openLog(new SimulatedFileSystem(), { reserveBytes: 0, maxEntryBytes: 1500 }))
  const part = 'p'.repeat(1000)
  for (const key of ['oldest', 'later']) await wal.appendBatch([part, part], { key })
  await addGarbage(wal)
  await reclaim(wal, join)
  expect(wal.stats().usedBytes).toBeLessThan(20_000)
  expect([await read(wal, 'oldest'), await read(wal, 'later')]).toEqual([part + part, part + part])
})

it('acknowledges an edit of a Yjs document that is too large to fold', async () => {
  const directory = tempDirectory('yjs')
  const documents = await openDocuments(directory)
  const printed = vi.spyOn(console, 'error').mockImplementation(() => undefined)
  onTestFinished(async () => {
    printed.mockRestore()
    await documents.close()
    rmSync(directory, { recursive: true })
  })

  const document = new Y.Doc()
  const stored: Promise<void>[] = []
  document.on('update', update => stored.push(documents.store('large', update)))
  for (let n = 0; n < 100; n++) document.getMap().set(`${n}`, new Uint8Array(170_000))
  await Promise.all(stored)
  expect(printed.mock.calls).toMatchObject([[expect.any(String), { code: 'WAL_ENTRY_TOO_LARGE' }]])
  expect((await documents.load('large')).getMap().size).toBe(100)
})

it('frees the space once the last key is deleted', async () => {
  const wal = await open()
  await addGarbage(wal)
  await wal.deleteKey('busy', '')
  await reclaim(wal)
  expect(wal.stats().usedBytes).toBeLessThan(10_000)
})

it('loses no entry, header or timestamp in a power loss or kill at any operation', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await open(fs)
  const keys = ['a', 'b', 'c']
  const metadata = { headers: { by: 'ada' }, timestamp: 5 }
  for (const key of keys) await wal.appendBatch([`${key}1`, `${key}2`], { key, ...metadata })
  await addGarbage(wal)

  const images: SimulatedFileSystem[] = []
  fs.onOperation = () => images.push(fs.crashImage({ seed: images.length }), fs.killImage({ seed: images.length }))
  await reclaim(wal)
  fs.onOperation = undefined
  expect(images.length).toBeGreaterThan(20)

  for (const image of images) {
    const recovered = await open(image)
    await reclaim(recovered)
    expect(recovered.stats().usedBytes).toBeLessThan(70_000)
    for (const key of keys)
      expect(await recovered.replay({ key }).toArray()).toMatchObject([1, 2].map(n => ({ data: key + n, ...metadata })))
  }
})

it('waits for a consumer that lags, which then receives each live entry again', async () => {
  const wal = await open()
  const consumer = wal.consumer('view')
  const received: string[] = []
  const consume = async () => {
    const running = consumer.run(entries => void received.push(...entries.map(({ data }) => data)))
    await consumer.waitForCaughtUp()
    await consumer.stop()
    await running
  }

  await wal.append('idle', { key: 'idle' })
  await consume()
  await addGarbage(wal)
  await reclaim(wal)
  expect(wal.lastIndex).toBe(202)

  await consume()
  await reclaim(wal)
  await consume()
  expect([wal.firstIndex, received.slice(202).sort()]).toEqual([203, ['idle', 'y']])
})

it('adds no copies while the oldest key is too busy to move', async () => {
  const wal = await open()
  await wal.append('0', { key: 'hot' })
  await wal.append('idle', { key: 'idle' })
  await addGarbage(wal)

  // Every attempt finds an append in flight.
  const appendEntries = wal.appendEntries.bind(wal)
  const spy = vi.spyOn(wal, 'appendEntries').mockImplementation(entries => {
    void wal.append('1', { key: 'hot' })
    return appendEntries(entries)
  })
  await reclaim(wal)
  expect(await wal.version('idle')).toBe(1)

  spy.mockRestore()
  await reclaim(wal)
  expect(wal.stats().usedBytes).toBeLessThan(10_000)
})

it('refuses a key without its first entries, but moves one that came back after a deletion', async () => {
  const wal = await open()
  await wal.appendBatch(['1', '2'], { key: 'k' })
  await wal.truncateBefore(2)
  await addGarbage(wal)
  await expect(reclaim(wal)).rejects.toThrow(/first entries were truncated/)
  await walError(readKey(wal, 'k'), 'WAL_TRUNCATED')

  await wal.deleteKey('k', '')
  await wal.append('new', { key: 'k' })
  await wal.append('z', { key: 'busy', deletes: 'earlier' })
  await addGarbage(wal)
  await reclaim(wal)
  expect(await read(wal, 'k')).toBe('new')
  expect(wal.stats().usedBytes).toBeLessThan(10_000)
})

it('reads a key whose fold overtakes the read', async () => {
  const wal = await open()
  await wal.appendBatch(new Array(5000).fill('x'.repeat(200)), { key: 'k' })

  const replay = wal.replay({ key: 'k' })
  const overtaken = async () => {
    for await (const { version } of replay)
      if (version === 1) await wal.append('folded', { key: 'k', deletes: 'earlier' })
    return []
  }
  vi.spyOn(wal, 'replay').mockReturnValueOnce({ toArray: overtaken } as never)
  expect(await readKey(wal, 'k')).toMatchObject([{ data: 'folded' }])
})

it('refuses an entry without a key, instead of copying the log on every call', async () => {
  const wal = await open()
  await wal.append('no key')
  await addGarbage(wal)
  await expect(reclaim(wal)).rejects.toThrow(/has no key/)
})
