import { createReadStream } from 'node:fs'
import { readdir, readFile, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { pipeline } from 'node:stream'
import { buffer, text as readText } from 'node:stream/consumers'
import { createGunzip } from 'node:zlib'
import { reasonOf } from '../../common/errors.js'
import { decodeHeader, ObjectCodec } from '../../extensions/ship/archive/object.js'
import type { KeySource } from '../../extensions/ship/types.js'
import { isMissing } from '../../file-system/errno.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { CompressedFile } from '../../segments/reading/compressed-file.js'
import { openSegment } from '../../segments/reading/open-segment.js'
import { escapeControls } from '../../util/printable.js'
import { note, print } from '../support/print.js'
import { type Context, Exit, UsageError } from '../support/run.js'
import { readKey } from '../support/store.js'
import { plural } from '../support/text.js'

/** The base64 of a shorter text would match by chance. */
const MIN_TEXT_BYTES = 6
/** A file that disappears may have moved into one that the listing lacks, so the search starts again. */
const ATTEMPTS = 5

/** By name, the offset and the hex signature of formats that can hide the text from this search. */
const OPAQUE_FORMATS: Record<string, [offset: number, signature: string]> = {
  gzip: [0, '1f8b08'],
  zip: [0, '504b0304'],
  zstd: [0, '28b52ffd'],
  xz: [0, 'fd377a585a00'],
  bzip2: [4, '314159265359'],
  lz4: [0, '04224d18'],
  '7z': [0, '377abcaf271c'],
  tar: [257, '7573746172'],
}
const SIGNATURE_BYTES = 512
/** What one character takes as a Unicode escape that is quoted again. */
const MAX_ESCAPE_BYTES = 7

export async function run(
  [argument, paths]: [string, string[]],
  options: { keyFile?: string[] },
  context: Context,
): Promise<void> {
  const text = argument === '-' ? (await readText(process.stdin)).replace(/\r?\n$/, '') : argument
  if (Buffer.byteLength(text) < MIN_TEXT_BYTES)
    throw new UsageError(`The text must have at least ${MIN_TEXT_BYTES} bytes`)
  const query = { needles: storedForms(text), encryptionKey: await readKey(options), signal: context.signal }

  let search = await new Search(query).run(paths)
  for (let attempt = 1; search.hasMissedFile && attempt < ATTEMPTS; attempt++)
    search = await new Search(query).run(paths)

  const { fileCount, found, unreadable } = search
  for (const path of found) await print(`${escapeControls(path)}\n`, context)
  for (const line of unreadable) note(line)
  note(`${found.length} of ${plural(fileCount, 'file')} had the text`)
  if (found.length > 0) throw new Exit(3)
  if (unreadable.length > 0)
    throw new UsageError(`The search is incomplete: ${plural(unreadable.length, 'path')} could not be read`)
  if (fileCount === 0) throw new UsageError('There is no file to search. Check the paths')
}

/** The text as UTF-8, as JSON and as V8's two kinds of string, and each in the base64 of an NDJSON log at any alignment. */
function storedForms(text: string): Buffer[] {
  const quote = (value: string) => JSON.stringify(value).slice(1, -1)
  // unescapeJson() cannot see the escapes inside base64, so the most common ones are spelled out.
  const ascii = quote(text).replace(/[^ -~]/g, unit => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`)
  const texts = [text, quote(text), ascii, quote(quote(text)), quote(ascii)]
  const plain = [...texts.map(form => Buffer.from(form)), Buffer.from(text, 'utf16le')]
  if (Buffer.from(text, 'latin1').toString('latin1') === text) plain.push(Buffer.from(text, 'latin1'))

  const base64 = plain.flatMap(bytes =>
    [0, 1, 2].map(skip => bytes.toString('base64', skip, bytes.length - ((bytes.length - skip) % 3))),
  )
  const distinct = new Set([...plain.map(bytes => bytes.toString('latin1')), ...base64])
  return [...distinct].map(form => Buffer.from(form, 'latin1'))
}

/** An imported line keeps the escapes that its writer chose, and JSON allows one for every character. */
function unescapeJson(bytes: Buffer): Buffer {
  if (!bytes.includes('\\')) return bytes
  const toUtf8 = (escapes: string) => Buffer.from(JSON.parse(`"${escapes}"`)).toString('latin1')
  return Buffer.from(bytes.toString('latin1').replace(/(?:\\u[\da-fA-F]{4}|\\["\\/bfnrt])+/g, toUtf8), 'latin1')
}

interface Query {
  readonly needles: readonly Buffer[]
  readonly encryptionKey: KeySource | undefined
  readonly signal: AbortSignal
}

/** Reads all bytes, and not only the entries, so that it also finds what is truncated, torn or left in a temporary file. */
class Search {
  fileCount = 0
  hasMissedFile = false
  readonly found: string[] = []
  readonly unreadable: string[] = []
  readonly #query: Query
  /** Symbolic links can form a cycle. */
  readonly #directories = new Set<string>()

  constructor(query: Query) {
    this.#query = query
  }

  async run(paths: readonly string[]): Promise<this> {
    for (const path of paths) {
      try {
        await this.#visit(path)
      } catch (error) {
        this.#query.signal.throwIfAborted()
        this.hasMissedFile ||= isMissing(error)
        this.unreadable.push(`cannot read ${path}: ${reasonOf(error)}`)
      }
    }
    return this
  }

  async #visit(path: string): Promise<void> {
    this.#query.signal.throwIfAborted()
    const info = await stat(path, { bigint: true })
    const id = `${info.dev} ${info.ino}`
    if (info.isFile()) {
      this.fileCount++
      if (await this.#hasText(path, Number(info.size))) this.found.push(path)
    } else if (info.isDirectory() && !this.#directories.has(id)) {
      this.#directories.add(id)
      await this.run((await readdir(path)).sort().map(name => join(path, name)))
    } else if (!info.isDirectory() && !info.isSocket()) throw new Error('it is a pipe or a device')
  }

  async #hasText(path: string, size: number): Promise<boolean> {
    if (size === 0) return false
    if (await this.#scan(createReadStream(path))) return true

    const start = await buffer(createReadStream(path, { end: SIGNATURE_BYTES }))
    // The name also identifies an object whose first bytes are corrupt.
    const isObject = basename(dirname(path)) === 'objects' && /^\d{16}(-\d{16})?$/.test(basename(path))
    if (isObject || start.toString('latin1', 0, 8) === 'WALRUSAR') return this.#scanObject(await readFile(path))
    if (formatOf(start) === 'gzip' || (await isCompressedSegment(path))) return this.#scanGzip(path, size)
    refuseOpaque(start)
    return false
  }

  async #scanObject(bytes: Buffer): Promise<boolean> {
    const header = decodeHeader(bytes)
    const codec = new ObjectCodec({ encryptionKey: header.keyId === '' ? undefined : this.#query.encryptionKey })
    return this.#scan([await codec.decodePayload(bytes, header)])
  }

  /** Unlike the log's own reader, gunzip does not stop at the last intact block without an error. */
  async #scanGzip(path: string, size: number): Promise<boolean> {
    // An error of either stream ends the iteration of the last.
    const gunzip = pipeline(createReadStream(path), createGunzip(), () => undefined)
    if (await this.#scan(gunzip, refuseOpaque)) return true
    if (gunzip.bytesWritten < size) throw new Error('other bytes follow its compressed data')
    return false
  }

  async #scan(chunks: AsyncIterable<Buffer> | Buffer[], checkStart?: (start: Buffer) => void): Promise<boolean> {
    const { needles, signal } = this.#query
    const overlap = MAX_ESCAPE_BYTES * Math.max(...needles.map(({ length }) => length))
    let window: Buffer = Buffer.alloc(0)
    for await (const chunk of chunks) {
      signal.throwIfAborted()
      if (window.length === 0) checkStart?.(chunk)
      window = Buffer.concat([window.subarray(-overlap), chunk])
      // JSON in the text of an NDJSON log, or in a string, is quoted twice.
      const once = unescapeJson(window)
      for (const bytes of new Set([window, once, unescapeJson(once)]))
        if (needles.some(needle => bytes.includes(needle))) return true
    }
    return false
  }
}

function formatOf(start: Buffer): string | undefined {
  const matches = ([offset, signature]: [number, string]) =>
    start.toString('hex', offset, offset + signature.length / 2) === signature
  return Object.keys(OPAQUE_FORMATS).find(name => matches(OPAQUE_FORMATS[name]!))
}

function refuseOpaque(start: Buffer): void {
  const format = formatOf(start)
  if (format !== undefined) throw new Error(`it has ${format} data. Unpack it first`)
}

/** Its last bytes identify it too. */
async function isCompressedSegment(path: string): Promise<boolean> {
  const file = await openSegment(nodeFileSystem, await realpath(path))
  await file.close()
  return file instanceof CompressedFile
}
