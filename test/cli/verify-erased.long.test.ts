import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import { expect, it } from 'vitest'
import { directoryStore, type ShipOptions, shipWal } from '../../src/extensions/ship/index.js'
import { bytes, type Encoding, json, openWal, structured, text, type WalOptions } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { IS_WINDOWS } from '../helpers/platform.js'
import { execFileSync } from '../helpers/sync-process.js'

useWorkingDirectory()

const TEXT = 'Zoë "Z" 例@example.org'
const KEY = Buffer.alloc(32, 7)
const PADDING = 'x'.repeat(500)

const search = (...args: string[]) => walrus(['verify-erased', TEXT, ...args])
const statusOf = async (...args: string[]) => (await search(...args)).status
const fileIn = (directory: string, pattern: RegExp) =>
  `${directory}/${readdirSync(directory, { recursive: true, encoding: 'utf8' })
    .sort()
    .find(name => pattern.test(name))}`

async function write<T>(encoding: Encoding<T, unknown>, data: T, options: WalOptions = {}): Promise<void> {
  const wal = await openWal('log', { ...options, encoding })
  await wal.append(data)
  await wal.close()
}

/** The text is only in a compressed segment of `log`, and in the objects of `archive`. */
async function writeCompressed(shipping: ShipOptions = { compression: 'brotli' }): Promise<void> {
  const wal = await openWal('log', { encoding: json() })
  await wal.append({ text: TEXT, PADDING }, { key: 'zoe' })
  mkdirSync('archive')
  await (await shipWal(wal, directoryStore('archive'), shipping)).close()
  await wal.rotate()
  await wal.compact({ compress: true })
  await wal.close()
}

const afterBytes = (count: number) => Buffer.concat([Buffer.alloc(count, 255), Buffer.from(TEXT)])

it.each<[string, () => Promise<void>]>([
  ['text', () => write(text(), TEXT)],
  ['JSON', () => write(json(), { TEXT })],
  ['JSON with escapes', () => write(text(), '"Zo\\u00eb \\"Z\\" \\u4f8b@example.org"')],
  ['JSON in the text of an NDJSON log', () => write(text(), JSON.stringify(TEXT), { format: 'ndjson' })],
  ['a structured value', () => write(structured(), { TEXT })],
  ['a structured value in an NDJSON log', () => write(structured(), { TEXT }, { format: 'ndjson' })],
  ['base64 after one byte', () => write(bytes(), afterBytes(1), { format: 'ndjson' })],
  ['base64 after two bytes', () => write(bytes(), afterBytes(2), { format: 'ndjson' })],
  ['base64 after three bytes', () => write(bytes(), afterBytes(3), { format: 'ndjson' })],
])('finds the text in %s', async (_what, create) => {
  await create()
  expect(await search('log')).toMatchObject({ status: 3, out: expect.stringMatching(/^log.+\n$/) })
  expect(await walrus('verify-erased other@example.com log')).toMatchObject({ status: 0, out: '' })
})

it.each([
  ['any character', '\\u0041da\\u002Btag/\\u00EB\\uD83D\\uDE00'],
  ['a slash', 'Ada+tag\\/ë😀'],
  ['any character, and is quoted again', 'Ada\\\\u002btag\\\\/ë😀'],
])('finds the text in JSON that escapes %s, also across two reads', async (_what, stored) => {
  for (const offset of [0, 65_536 - 9, 65_536 - stored.length + 1]) {
    writeFileSync('file', ' '.repeat(offset) + stored)
    expect((await walrus('verify-erased Ada+tag/ë😀 file')).status).toBe(3)
    expect((await walrus('verify-erased Ada-tag/ë😀 file')).status).toBe(0)
  }
})

it.skipIf(IS_WINDOWS)('fails for a pipe, which it does not read', async () => {
  writeFileSync('plain', 'nothing')
  execFileSync('mkfifo', ['pipe'])
  expect(await search('plain', 'pipe')).toMatchObject({ status: 1, err: expect.stringContaining('cannot read pipe') })
})

it('finds a text across two reads, and takes it from standard input', async () => {
  writeFileSync('file', afterBytes(65_536 - 5))
  expect(await walrus('verify-erased - file', `${TEXT}\n`)).toMatchObject({ status: 3, out: 'file\n' })
})

it('finds the text in a compressed segment and an archive, until it is erased', async () => {
  await writeCompressed()
  expect([await statusOf('log'), await statusOf('archive')]).toEqual([3, 3])
  expect((await walrus('verify-erased other@example.com log archive')).status).toBe(0)

  await walrus('delete-key log zoe --yes')
  expect((await walrus('compact log --up-to 2')).status).toBe(0)
  expect([await statusOf('log'), await statusOf('log', 'archive')]).toEqual([0, 3])
})

it('needs the key of an encrypted archive', async () => {
  await writeCompressed({ encryption: { keyId: 'k', key: () => KEY } })
  writeFileSync('key', KEY)
  writeFileSync('wrong', Buffer.alloc(32))
  expect(await search('archive')).toMatchObject({ status: 1, err: expect.stringContaining('--key-file') })
  expect(await statusOf('archive', '--key-file', 'wrong')).toBe(1)
  expect(await statusOf('archive', '--key-file', 'key')).toBe(3)
})

it.each<[string, (stored: Buffer) => Buffer]>([
  ['its first byte is wrong', stored => stored.fill(0, 0, 1)],
  ['its second half is missing', stored => stored.subarray(0, stored.length >> 1)],
  ['bytes follow it', stored => Buffer.concat([stored, Buffer.alloc(8), stored])],
])('fails for a compressed segment or an object if %s', async (_what, damage) => {
  await writeCompressed()
  const objects = readdirSync('archive/objects').map(name => `archive/objects/${name}`)
  const object = objects.find(path => readFileSync(path).length > 320)!
  for (const path of [fileIn('log', /\.wal$/), object]) {
    writeFileSync(path, damage(readFileSync(path)))
    const { status, err } = await walrus(['verify-erased', 'other@example.com', path])
    expect([status, err]).toEqual([1, expect.stringContaining(`cannot read ${path}`)])
  }
})

it('fails for a container that it cannot open, a missing path, an empty directory and a short text', async () => {
  writeFileSync('plain', 'nothing')
  writeFileSync('twice.gz', gzipSync(gzipSync(TEXT.repeat(9))))
  writeFileSync('backup.zip', 'PK\x03\x04')
  writeFileSync('dump.bz2', 'BZh91AY&SY')
  mkdirSync('empty')
  expect(await statusOf('plain')).toBe(0)
  for (const path of ['twice.gz', 'backup.zip', 'dump.bz2', 'missing'])
    expect(await statusOf('plain', path), path).toBe(1)
  expect(await statusOf('empty')).toBe(1)
  expect((await walrus('verify-erased ada plain')).status).toBe(1)
})

// Creating a symbolic link needs a privilege on Windows.
it.skipIf(IS_WINDOWS)('follows symbolic links, and fails for a broken one', async () => {
  mkdirSync('data')
  writeFileSync('elsewhere', 'nothing')
  symlinkSync('.', 'data/cycle')
  symlinkSync('../elsewhere', 'data/link')
  expect(await statusOf('data')).toBe(0)
  symlinkSync('../unmounted', 'data/broken')
  expect(await statusOf('data')).toBe(1)
  writeFileSync('elsewhere', TEXT)
  expect(await search('data')).toMatchObject({ status: 3, out: 'data/link\n' })
})
