import { spawn } from 'node:child_process'
import { readdir, readFile, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { BinaryFormat } from '../../src/codec/binary/binary.js'
import { allocateMemory, EntryPositions, startScan } from '../../src/codec/bytes/memory.js'
import { NdjsonFormat } from '../../src/codec/ndjson/ndjson.js'
import type { Wal } from '../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { json, text } from '../../src/index.js'
import fc from '../helpers/fast-check.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { until } from '../helpers/waiting.js'

/** Scan state for a segment whose maxEntryBytes is 3000. */
const SCAN = { binding: 0, maxEntryBytes: 3000, index: 1, previousCrc: undefined }

let directory: string
beforeEach(() => {
  directory = tempDirectory('ndjson')
})
afterEach(() => rm(directory, { recursive: true, force: true }))

async function linesOnDisk(): Promise<unknown[]> {
  const names = (await readdir(directory)).filter(name => name.endsWith('.wal')).sort()
  const texts = await Promise.all(names.map(name => readFile(join(directory, name), 'utf8')))
  return texts.flatMap(text => text.trimEnd().split('\n')).map(line => JSON.parse(line) as unknown)
}

describe("format 'ndjson'", () => {
  it('round-trips arbitrary bytes, also after reopening', async () => {
    const payload = fc.oneof(
      fc.uint8Array({ maxLength: 300 }).map(bytes => Buffer.from(bytes)),
      fc.json().map(text => Buffer.from(text)),
      fc
        .constantFrom('', ' ', '{}', '{"a":1,"commit":{"first":1,"count":1}}', '"\\n"', '[1,\n2]', '\ufeff1')
        .map(text => Buffer.from(text)),
    )
    await fc.assert(
      fc.asyncProperty(fc.array(payload, { minLength: 1, maxLength: 30 }), async payloads => {
        const fileSystem = new SimulatedFileSystem()
        const wal = await openBytes(fileSystem, { format: 'ndjson', segmentMaxBytes: 3000 })
        await wal.appendBatch(payloads.slice(0, 3))
        await Promise.all(payloads.slice(3).map(data => wal.append(data, { term: 7 })))
        await wal.close()
        const again = await openBytes(fileSystem)
        const read = await again.getRange(1, again.lastIndex)
        await again.close()
        expect(read.map(entry => entry.data)).toEqual(payloads)
      }),
      { numRuns: 40, seed: 20261122 },
    )
  })

  it('stores any string of a text log under "text" and round-trips it', async () => {
    const texts = [
      'a line',
      '{"a":1}',
      '42',
      '',
      'two\nlines "quoted" \\ \u0000\u001f\u2028',
      'ä 😀 \ufeff',
      '\u0001'.repeat(5000),
    ]
    const wal = await openLog(directory, { format: 'ndjson' })
    await wal.appendBatch(texts)
    for (const one of texts) await wal.append(one)
    const lines = (await linesOnDisk()).slice(1) as { text: string }[]
    expect(lines.map(line => line.text)).toEqual([...texts, ...texts])
    expect((await wal.getRange(1, 2 * texts.length)).map(({ data }) => data)).toEqual([...texts, ...texts])
    await wal.close()
    const again = await openLog(directory)
    const read: string[] = []
    for await (const { data } of again.replay()) read.push(data)
    expect(read).toEqual([...texts, ...texts])
    await again.close()
  })

  it('stores invalid UTF-8 in a text log as base64', async () => {
    const corrupted = {
      ...text(),
      encode: () => Buffer.from([0xff, 0xfe]),
      decode: (bytes: Buffer) => bytes.toString('hex'),
    }
    const wal = await openLog(directory, { format: 'ndjson', encoding: corrupted })
    await wal.append('anything')
    expect((await linesOnDisk())[1]).toMatchObject({ base64: '//4=' })
    expect((await wal.get(1)).data).toBe('fffe')
    await wal.close()
  })

  it('writes one JSON object per line, with JSON data inline and other data as base64', async () => {
    const wal = await openBytes(directory, { format: 'ndjson' })
    await wal.appendBatch(['{"a": 1}', 'no json'])
    const [header, inline, coded] = await linesOnDisk()
    expect(header).toMatchObject({ kind: 'walrus-segment', version: 2, format: 'ndjson', firstIndex: 1 })
    expect(inline).toMatchObject({ index: 1, flags: 0, data: { a: 1 } })
    expect(coded).toMatchObject({
      index: 2,
      flags: 1,
      base64: Buffer.from('no json').toString('base64'),
      commit: { first: 1, count: 2 },
    })
    await wal.close()
  })

  it('computes the same entry checksum as the binary format', () => {
    const logId = '00112233445566778899aabbccddeeff'
    const fields = { index: 5, term: 3, timestamp: 1700000000000.5, flags: 3, transactionId: '0123456789abcdef' }
    const checksums = [new BinaryFormat(logId), new NdjsonFormat(logId)].map(format => {
      const memory = allocateMemory(4096)
      const end = format.writeEntry(memory, 0, fields, Buffer.from('some data'))
      return format.readEntry({ ...memory, start: 0, length: end }, 0, 5)?.checksum
    })
    expect(checksums[0]).toBeTypeOf('number')
    expect(checksums[1]).toBe(checksums[0])
  })

  it('takes a line with any other flags for corrupt', () => {
    const format = new NdjsonFormat('00112233445566778899aabbccddeeff')
    const memory = allocateMemory(4096)
    const fields = { index: 5, term: 3, timestamp: 1700000000000, flags: 1, transactionId: undefined }
    const line = memory.bytes.toString('utf8', 0, format.writeEntry(memory, 0, fields, Buffer.from('some data')))
    for (let flags = 0; flags < 1000; flags++) {
      const length = memory.bytes.write(line.replace('"flags":1,', `"flags":${flags},`))
      expect(format.readEntry({ ...memory, start: 0, length }, 0, 5)?.index).toBe(flags === 1 ? 5 : undefined)
    }
  })

  it('keeps the stored format and rejects a different one', async () => {
    await (await openLog(directory, { format: 'ndjson', encoding: json() })).close()
    await expect(openLog(directory, { format: 'binary', encoding: json() })).rejects.toMatchObject({
      code: 'WAL_MISMATCH',
    })
    const wal = await openLog(directory, { encoding: json() })
    expect((await readFile(wal.segments()[0]!.path, 'latin1'))[0]).toBe('{')
    await wal.close()
  })

  it('stops scanning invalid data at the maximum line length', () => {
    const format = new NdjsonFormat('00112233445566778899aabbccddeeff')
    for (const filling of ['x', '\0', '\n', '{']) {
      const memory = allocateMemory(24_576)
      memory.bytes.fill(filling)
      const state = startScan({ ...SCAN, offset: 1000, limit: 2 ** 29 })
      const stop = format.scan({ ...memory, start: 1000, length: 24_576 }, state, new EntryPositions())
      expect([filling, stop]).toEqual([
        filling,
        { kind: 'bad', offset: 1000, reason: 'a line is not an entry', blank: false },
      ])
    }
  })

  it('requests more bytes for an incomplete line', () => {
    const format = new NdjsonFormat('00112233445566778899aabbccddeeff')
    const memory = allocateMemory(1024)
    memory.bytes.fill('{')
    const state = startScan({ ...SCAN, offset: 1000, limit: 2 ** 29 })
    const stop = format.scan({ ...memory, start: 1000, length: 1024 }, state, new EntryPositions())
    expect(stop).toMatchObject({ kind: 'more' })
  })

  it('rejects size limits that overflow its offsets before creating any file', async () => {
    const opening = openBytes(join(directory, 'new'), { format: 'ndjson', segmentMaxBytes: 2 ** 30 })
    await expect(opening).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
  })
})

/** The newline-terminated lines of a text. */
const completeLines = (text: string) => text.split('\n').slice(0, -1)
const parsed = (text: string) => completeLines(text).map(line => JSON.parse(line) as { index?: number; data?: unknown })

/** Appends entries and batches of varying sizes until it is stopped. */
async function write(wal: Wal<unknown>, isDone: () => boolean): Promise<void> {
  while (!isDone()) {
    await wal.append({ n: wal.lastIndex + 1, filling: 'x'.repeat((wal.lastIndex * 97) % 5000) })
    await wal.appendBatch([1, 'two', [3]])
  }
}

describe('the active NDJSON segment during writes', () => {
  it('contains only complete JSON lines, except possibly the last', async () => {
    await using wal = await openLog(directory, { format: 'ndjson', encoding: json<unknown>() })
    const path = wal.segments()[0]!.path
    let isDone = false
    const writing = write(wal, () => wal.lastIndex >= 100).finally(() => {
      isDone = true
    })
    let before = 0
    let reads = 0
    for (; !isDone; reads++) {
      const indexes = parsed(await readFile(path, 'utf8'))
        .slice(1)
        .map(({ index }) => index)
      expect(indexes).toEqual(indexes.map((_, i) => i + 1))
      expect(indexes.length).toBeGreaterThanOrEqual(before)
      before = indexes.length
    }
    await writing
    expect(reads).toBeGreaterThan(10)
    expect(before).toBeGreaterThan(10)
  })

  // Windows has no tail command.
  it.runIf(process.platform !== 'win32')('can be followed with tail -f', async () => {
    await using wal = await openLog(directory, { format: 'ndjson', encoding: json<unknown>() })
    const tail = spawn('tail', ['-n', '+2', '-f', wal.segments()[0]!.path], { stdio: ['ignore', 'pipe', 'inherit'] })
    let seen = ''
    tail.stdout.setEncoding('utf8').on('data', (text: string) => {
      seen += text
    })
    await write(wal, () => wal.lastIndex >= 100)
    await until(() => completeLines(seen).length >= wal.lastIndex)
    tail.kill()
    const wanted = (await wal.getRange(1, wal.lastIndex)).map(({ index, data }) => ({ index, data }))
    expect(parsed(seen).map(({ index, data }) => ({ index, data }))).toEqual(wanted)
  })
})
