import { execFile } from 'node:child_process'
import { appendFileSync, cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { promisify } from 'node:util'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { LogBackend } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import { copyWal, repairWal } from '../../../src/extensions/admin/index.js'
import { json, snapshotStore, type WalOptions } from '../../../src/index.js'
import { requireTools } from '../../helpers/machine.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { fromRoot } from '../../helpers/project.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const run = promisify(execFile)
requireTools('python3')
/** Resolves the interpreter once, because python3 may be a slow launcher such as a pyenv shim. */
const python = `${execFileSync('python3', ['-c', 'import sys; print(sys.executable)'])}`.trim()

let root: string
beforeEach(() => {
  root = tempDirectory('format')
})
afterEach(() => rmSync(root, { recursive: true }))

/** The output of reader.py: one object per entry, then a summary. */
async function readInPython(directory: string): Promise<unknown[]> {
  const { stdout } = await run(python, [fromRoot('test/system/format/reader.py'), directory], { maxBuffer: 1 << 28 })
  return stdout
    .trim()
    .split('\n')
    .map(line => JSON.parse(line) as unknown)
}

/** The equivalent output from the library. */
async function readWithLibrary(directory: string): Promise<unknown[]> {
  await using wal = await openBytes(directory)
  const lines: unknown[] = []
  for await (const entry of wal.replay({ skipGaps: true }))
    lines.push({ ...entry, data: entry.data.toString('base64') })
  const consumers = Object.fromEntries(wal.consumers().map(({ name, checkpointIndex }) => [name, checkpointIndex]))
  const producers = (await wal.producers()).map(({ id, sequence }) => [id, String(sequence)])
  return [
    ...lines,
    { firstIndex: wal.firstIndex, lastIndex: wal.lastIndex, consumers, ...(producers.length > 0 && { producers }) },
  ]
}

/** Writes a log and compares both readers after a simulated kill, after recovery and after a clean shutdown. */
async function compare(options: WalOptions, write: (wal: BytesWal) => Promise<unknown>): Promise<unknown[]> {
  const directory = join(root, 'log')
  const wal = await openBytes(directory, options)
  await write(wal)
  const killed = copyLog(directory, 'killed')
  await wal.close()
  const read = await readInPython(killed)
  expect(read).toEqual(await readWithLibrary(killed))
  expect(await readInPython(killed), 'recovered').toEqual(read)
  expect(await readInPython(directory), 'closed').toEqual(read)
  return read
}

function copyLog(directory: string, name: string): string {
  cpSync(directory, join(root, name), { recursive: true })
  return join(root, name)
}

const segmentPaths = (directory: string) =>
  readdirSync(directory)
    .filter(name => name.endsWith('.wal'))
    .sort()
    .map(name => join(directory, name))

function flip(path: string, offset: number): void {
  const bytes = readFileSync(path)
  bytes[offset]! ^= 1
  writeFileSync(path, bytes)
}

const inFirstEntry = (segment: string, format: string) =>
  format === 'binary' ? 4096 + 48 + 40 : readFileSync(segment).indexOf('"checksum"') + 15

/** A payload that looks like an NDJSON commit trailer. */
const FAKE_TRAILER = '{"a":1,"commit":{"first":1,"count":1,"bytes":1,"provenEnd":1,"previous":1,"crc":1,"seal":1}}'

/** Entries of every kind, in six segments or more. */
async function writeAllKinds(wal: BytesWal): Promise<void> {
  await wal.append('')
  await wal.append(Buffer.alloc(5_000, 0xaa), { term: 7, timestamp: 1_234.5 })
  await wal.append('an umlaut: ä', { timestamp: new Date(0) })
  for (let length = 0; length < 20; length++) wal.submit(Buffer.alloc(length, length))
  await wal.appendBatch(
    Array.from({ length: 25 }, (_, i) => `of a batch: ${i}`),
    { term: 8 },
  )
  const transaction = wal.transaction()
  for (let i = 0; i < 5; i++) transaction.append(`in a transaction: ${i}`)
  await transaction.commit()
  await Promise.all(
    Array.from({ length: 30 }, (_, i) => wal.append(i === 7 ? FAKE_TRAILER : JSON.stringify({ atOnce: i, text: 'ä' }))),
  )
}

const formats = ['binary', 'ndjson'] as const

describe('the Python reference reader', () => {
  async function writeDeleted(wal: BytesWal): Promise<void> {
    await wal.append('first', { key: 'gone', headers: { a: 'b' }, producer: { id: 'source', sequence: 1 } })
    await wal.appendBatch(['kept', 'too'], { key: 'other' })
    await wal.append('superseded', { key: 'gone', deletes: 'earlier' })
    await wal.deleteKey('gone', 'tombstone')
  }

  it('skips erased entries', async () => {
    const read = await compare({}, async wal => {
      await writeDeleted(wal)
      await wal.appendBatch(['last', 'truncated'])
      await wal.truncateAfter(6)
      await wal.compact()
    })
    expect(read).toHaveLength(5)
  })

  it.each(formats)('skips the stubs of a copy (%s)', async format => {
    await using source = await openBytes()
    await writeDeleted(source)
    expect(await compare({ format }, wal => copyWal(source, wal))).toHaveLength(4)
  })

  describe.each(formats)('agrees with the library (%s)', format => {
    it.each(['always', 'never'] as const)('entries of every kind, in many segments, sync: %s', async sync => {
      const read = await compare({ format, sync, rotation: { maxEntries: 10 } }, writeAllKinds)
      expect(read).toHaveLength(84)
      expect(segmentPaths(join(root, 'log')).length).toBeGreaterThan(5)
      expect(read[50]).toHaveProperty('transactionId')
    })

    it('compressed segments, one of them truncated', async () => {
      const read = await compare({ format, rotation: { maxEntries: 10 } }, async wal => {
        await writeAllKinds(wal)
        await wal.append('several blocks '.repeat(5000))
        await wal.rotate()
        expect((await wal.compact({ compress: true })).rewrittenSegments).toBeGreaterThan(5)
        await wal.truncateAfter(80)
      })
      expect(read).toHaveLength(81)
      const [first] = segmentPaths(join(root, 'log'))
      expect(`${execFileSync('gzip', ['-dc'], { input: readFileSync(first!) })}`).toMatch(/^(WALRUSSG|\{"kind")/)
    })

    it('an empty log with a startIndex', async () => {
      const read = await compare({ format, startIndex: 1_000 }, async () => undefined)
      expect(read).toEqual([{ firstIndex: 1_000, lastIndex: 999, consumers: {} }])
    })

    it('a log truncated inside batches at both ends', async () => {
      const read = await compare({ format, rotation: { maxEntries: 10 } }, async wal => {
        await writeAllKinds(wal)
        await wal.truncateAfter(40)
        await wal.append('after truncation')
        await wal.truncateBefore(31)
        await wal.truncateAfter(38)
        await wal.append('after the second truncation')
      })
      expect(read.at(-1)).toEqual({ firstIndex: 31, lastIndex: 39, consumers: {} })
    })

    it('a log that was emptied, and one that was reset', async () => {
      const read = await compare({ format }, async wal => {
        await writeAllKinds(wal)
        await wal.truncateBefore(wal.lastIndex + 1)
      })
      expect(read).toEqual([{ firstIndex: 84, lastIndex: 83, consumers: {} }])
      rmSync(join(root, 'log'), { recursive: true })
      rmSync(join(root, 'killed'), { recursive: true })
      const reset = await compare({ format }, async wal => {
        await writeAllKinds(wal)
        await wal.reset(500)
        await wal.append('a new start')
      })
      expect(reset.at(-1)).toEqual({ firstIndex: 500, lastIndex: 500, consumers: {} })
    })

    it('a log with epoch records from reopening', async () => {
      const directory = join(root, 'log')
      for (let opening = 0; opening < 5; opening++) {
        const wal = await openBytes(directory, { format, rotation: { maxEntries: 10 } })
        for (let i = 0; i < 4; i++) await wal.append(`opening ${opening}: ${i}`)
        await wal.close()
      }
      const read = await compare({ format, rotation: { maxEntries: 10 } }, wal => wal.append('and once more'))
      expect(read).toHaveLength(22)
      expect(segmentPaths(directory)).toHaveLength(3)
    })

    it('headers with every kind of data', async () => {
      const read = await compare({ format, rotation: { maxEntries: 3 } }, async wal => {
        const odd = { 'ä"\\': '} ,"commit":{"first":1', '': '\n😀' }
        for (const data of ['', '{"a":1}', Buffer.from([0, 255]), 'text']) await wal.append(data, { headers: odd })
        await wal.appendBatch(['a', 'b'], { headers: { n: '1' } })
        const transaction = wal.transaction()
        transaction.append('c', { headers: { n: '2' } })
        transaction.append('d')
        await transaction.commit()
      })
      expect(read).toHaveLength(9)
      expect(read[6]).toMatchObject({ headers: { n: '2' }, transactionId: expect.any(String) })
      expect(read[7]).not.toHaveProperty('headers')
    })

    it('keys, and producers whose entries were removed', async () => {
      const read = await compare({ format, rotation: { maxEntries: 2 } }, async wal => {
        await wal.append('a', { key: 'k', producer: { id: 'idle', sequence: 2n ** 64n - 1n } })
        await wal.append('b', { producer: { id: 'deleted', sequence: 1 } })
        await wal.deleteProducer('deleted')
        await wal.appendBatch(['c', '{}'], { key: 'ä"}\n', headers: { h: '1' }, producer: { id: 'ö"}', sequence: 5 } })
        await wal.deleteKey('k', 'e', { headers: { h: '1' } })
        await pipeline(['f'], wal.writable({ producer: { id: 'numbered' } }))
        await wal.truncateBefore(3)
      })
      expect(read[2]).toMatchObject({ key: 'k', version: 2, firstVersion: 3 })
      expect(read.at(-1)).toMatchObject({
        producers: [
          ['idle', '18446744073709551615'],
          ['numbered', '1'],
          ['ö"}', '5'],
        ],
      })
    })

    it('empty batches and deletions in a segment without a snapshot', async () => {
      const read = await compare({ format }, async wal => {
        await wal.appendBatch([], { producer: { id: 'ö"}', sequence: 2n ** 64n - 1n } })
        await wal.append('a', { producer: { id: 'deleted', sequence: 1 } })
        await wal.deleteProducer('deleted')
        const log = internalsOf(wal)!.log as LogBackend<Buffer, string>
        await log.appendBatch([{ data: 'b' }], { producer: { id: 'checked', sequence: 5, batchChecksum: 7 } })
      })
      expect(Object(read.at(-1)).producers).toEqual([
        ['checked', '5'],
        ['ö"}', '18446744073709551615'],
      ])
    })

    it('consumer checkpoints', async () => {
      const read = await compare({ format }, async wal => {
        await wal.appendBatch(['a', 'b', 'c'])
        for (const [name, index] of [
          ['all', 3],
          ['some.of-them', 2],
        ] as const) {
          const consumer = wal.consumer(name)
          await consumer.chunks().next()
          await consumer.checkpoint(index)
          await consumer.close()
        }
      })
      expect(read.at(-1)).toEqual({ firstIndex: 1, lastIndex: 3, consumers: { all: 3, 'some.of-them': 2 } })
    })

    it('a salvaged log with a gap', async () => {
      const directory = join(root, 'log')
      const wal = await openBytes(directory, { format, rotation: { maxEntries: 10 } })
      await writeAllKinds(wal)
      await wal.close()
      flip(segmentPaths(directory)[1]!, inFirstEntry(segmentPaths(directory)[1]!, format))
      const { output, lostRanges } = await repairWal(directory, { strategy: 'salvage', dryRun: false })
      expect(lostRanges).not.toEqual([])
      const read = await readInPython(output)
      expect(read).toEqual(await readWithLibrary(output))
      expect(read.length).toBeLessThan(84)
    })

    it('repeated torn writes, before and after recovery', async () => {
      let directory = join(root, 'log')
      for (let crash = 1; crash <= 4; crash++) {
        const wal = await openBytes(directory, { format, sync: 'never' })
        for (let i = 0; i < 3; i++) await wal.append(`before crash ${crash}: ${i}`)
        const killed = copyLog(directory, `killed-${crash}`)
        await wal.close()
        const newest = segmentPaths(killed).at(-1)!
        if (crash % 2 === 0) appendFileSync(newest, 'torn bytes that no commit explains')
        else writeFileSync(newest, readFileSync(newest).subarray(0, -9))
        const read = await readInPython(killed)
        expect(read).toEqual(await readWithLibrary(killed))
        expect(read).toEqual(await readInPython(killed))
        directory = killed
      }
      expect((await readInPython(directory)).length).toBeGreaterThan(8)
    })
  })

  describe.each(formats)('rejects the same corruption as the library (%s)', format => {
    const flipEntry = (path: string) => flip(path, inFirstEntry(path, format))

    it.each<[string, (directory: string) => void]>([
      ['a missing segment', directory => rmSync(segmentPaths(directory)[1]!)],
      ['the newest segment missing', directory => rmSync(segmentPaths(directory).at(-1)!)],
      ['a corrupt header', directory => flip(segmentPaths(directory)[1]!, 50)],
      ['a corrupt entry in a sealed segment', directory => flipEntry(segmentPaths(directory)[0]!)],
      ['a corrupt entry that was proven durable', directory => flipEntry(segmentPaths(directory).at(-1)!)],
      [
        'a manifest without a valid slot',
        directory => {
          flip(join(directory, 'manifest'), 60)
          flip(join(directory, 'manifest'), 4096 + 60)
        },
      ],
      [
        'a segment under another name',
        directory => cpSync(segmentPaths(directory)[0]!, join(directory, `${'9'.repeat(16)}-${'9'.repeat(16)}.wal`)),
      ],
    ])('%s', async (_, corrupt) => {
      const directory = join(root, 'log')
      await using wal = await openBytes(directory, { format, rotation: { maxEntries: 10 } })
      await writeAllKinds(wal)
      // Separate commits, so that each records the previous ones as synced.
      for (let i = 0; i < 5; i++) await wal.append(`one by one: ${i}`)
      const corrupted = copyLog(directory, 'corrupted')
      corrupt(corrupted)
      await expect(readInPython(corrupted)).rejects.toThrow(/corrupt: /)
      await expect(readWithLibrary(corrupted)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    })
  })
})

it('reads the snapshots of a view, and skips a damaged one and stray files', async () => {
  await using wal = await openBytes(join(root, 'log'))
  await wal.appendBatch([Buffer.from('a'), Buffer.from('b')])
  const store = snapshotStore(join(root, 'log/snapshots/totals'), { encoding: json(), revision: 'é' })
  const { position, savedAt } = await store.save(wal, 1, { count: 1 })
  appendFileSync((await store.save(wal, 2, { count: 2 })).path, 'x')
  for (const folder of ['snapshots', 'snapshots/totals']) writeFileSync(join(root, 'log', folder, 'Thumbs.db'), 'x')

  const { logId } = internalsOf(wal)!.history
  const state = btoa('{"count":1}')
  expect((await readInPython(wal.directory)).at(-1)).toMatchObject({
    snapshots: [{ view: 'totals', logId, position, savedAt, encoding: 'json', revision: 'é', state }],
  })
})
