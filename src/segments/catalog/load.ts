import { assertLittleEndian } from '../../codec/byte-order.js'
import { inflateStart, startsCompressed, startsUncompressed } from '../../codec/compression/members.js'
import {
  type DurableWatermark,
  decodeManifest,
  decodeWatermark,
  MANIFEST_MAGIC,
  type Manifest,
  WATERMARK_MAGIC,
} from '../../codec/metadata/manifest.js'
import type { Format, SegmentHeader } from '../../codec/record/format.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import { MOVE_BACK, REPAIR_ADVICE } from '../../common/corruption.js'
import { WalError } from '../../common/errors.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { readFullySync, withClosingSync } from '../../file-system/transfer.js'
import { type SlotContent, TwoSlotFile } from '../../file-system/two-slot-file.js'
import { nextTurn } from '../../util/timers.js'
import { type Catalog, classifyNames, MANIFEST_NAME, WATERMARK_NAME } from '../model/name.js'
import type { SegmentFile } from '../model/segment.js'
import { CompressedFile } from '../reading/compressed-file.js'
import { decompressingSync } from '../reading/open-segment.js'

/** Read-only access to a log's metadata, shared by writers, followers and tools. */

const NAMES_PER_TURN = 4096

export async function readCatalog(fs: FileSystem, directory: string): Promise<Catalog> {
  const names = await fs.list(directory)
  // Listing and classifying a large directory are both slow, so yield to the event loop in between.
  if (names.length > NAMES_PER_TURN) await nextTurn()
  return classifyNames(names)
}

/** Throws WAL_NOT_FOUND unless `directory` contains a manifest or a segment. */
export async function assertIsLog(fs: FileSystem, directory: string): Promise<void> {
  assertLittleEndian()
  if ((await withIoErrors('inspecting', directory, () => fs.stat(directory))) !== undefined) {
    const catalog = await withIoErrors('listing', directory, () => readCatalog(fs, directory))
    if (catalog.hasManifest || catalog.segments.length > 0) return
  }
  throw noLog(directory)
}

export function noLog(directory: string): WalError {
  return new WalError('WAL_NOT_FOUND', `There is no log in ${directory}.`)
}

/** Throws WAL_CORRUPT (kind 'manifest') if the manifest is missing or invalid, or WAL_UNSUPPORTED_VERSION. */
export async function readManifest(fs: FileSystem, directory: string): Promise<Manifest> {
  assertLittleEndian()
  const path = `${directory}/${MANIFEST_NAME}`
  return interpretManifest(path, await TwoSlotFile.read(fs, path, MANIFEST_MAGIC))
}

export function readManifestSync(fs: FileSystem, directory: string): Manifest {
  const path = `${directory}/${MANIFEST_NAME}`
  return interpretManifest(path, TwoSlotFile.readSync(fs, path, MANIFEST_MAGIC))
}

export function interpretManifest(path: string, found: SlotContent): Manifest {
  if (found.kind === 'missing') throw corruptManifestError(path, `is missing. ${MOVE_BACK}`)
  if (found.kind === 'unsupported') throw unsupportedVersionError(path, found.version)
  const manifest = found.kind === 'ok' ? decodeManifest(Buffer.from(found.payload)) : undefined
  if (manifest === undefined) throw corruptManifestError(path, 'is corrupt in both slots.')
  return manifest
}

function corruptManifestError(path: string, found: string): WalError {
  const message = `${path} ${found} A manifest can be rebuilt from the segments. ${REPAIR_ADVICE}`
  return new WalError('WAL_CORRUPT', message, { kind: 'manifest' })
}

function unsupportedVersionError(path: string, version: number): WalError {
  const message = `${path} uses format version ${version}, which this version of walrus-wal cannot read; nothing was changed. Update the package.`
  return new WalError('WAL_UNSUPPORTED_VERSION', message)
}

/** Headers to read before yielding to the event loop. */
export const HEADERS_PER_TURN = 64

/**
 * Reads the header of every segment. Throws WAL_CORRUPT or WAL_UNSUPPORTED_VERSION for an invalid one. Uses blocking
 * reads, because each header would otherwise take four thread pool round trips.
 */
export async function readSegmentFiles(
  fs: FileSystem,
  directory: string,
  format: Format,
  catalog: Catalog,
): Promise<SegmentFile[]> {
  const buffer = Buffer.alloc(format.headerBytes)
  const files: SegmentFile[] = []
  for (const { name, id, firstIndex } of catalog.segments) {
    if (files.length > 0 && files.length % HEADERS_PER_TURN === 0) await nextTurn()
    const file = readSegmentStart(fs, `${directory}/${name}`, format, buffer)
    const { path, header, contentStart, fileBytes, compressedBytes } = file
    files.push({ path, id, firstIndex, header, contentStart, fileBytes, compressedBytes })
  }
  return files
}

type FileFacts = Omit<SegmentFile, 'id' | 'firstIndex'>

/** Reads the header and the size of a segment. */
export function readSegmentFile(fs: FileSystem, path: string, format: Format): FileFacts {
  return withClosingSync(fs.openSync(path), stored => {
    return describeFile(stored, path, format, readStart(stored, Buffer.alloc(format.headerBytes)))
  })
}

/**
 * Like `readSegmentFile`, but needs only the first `format.headerBytes` of a compressed file too, so that a bad block
 * elsewhere in it cannot keep the log from opening. Its `fileBytes` are then unknown. `buffer` is scratch space.
 */
export function readSegmentStart(fs: FileSystem, path: string, format: Format, buffer: Buffer): FileFacts {
  return withClosingSync(fs.openSync(path), stored => {
    const start = readStart(stored, buffer)
    const inflated = startsCompressed(start) ? inflateStart(start).subarray(0, format.headerBytes) : undefined
    const found = inflated && format.decodeHeader(inflated)
    if (found?.kind !== 'ok') return describeFile(stored, path, format, start)

    const { header, contentStart } = found
    return { path, header, contentStart, fileBytes: Infinity, compressedBytes: stored.initialSize ?? stored.sizeSync() }
  })
}

function describeFile(stored: File, path: string, format: Format, start: Buffer): FileFacts {
  const file = startsUncompressed(start) ? stored : decompressingSync(stored)
  const headerBytes = file === stored ? start : readStart(file, Buffer.alloc(format.headerBytes))
  const { header, contentStart } = decodeHeader(path, format, headerBytes)
  const compressedBytes = file instanceof CompressedFile ? file.storedBytes : undefined
  return { path, header, contentStart, fileBytes: file.initialSize ?? file.sizeSync(), compressedBytes }
}

function readStart(file: File, buffer: Buffer): Buffer {
  return buffer.subarray(0, readFullySync(file, buffer, buffer.length, 0))
}

/** Throws WAL_CORRUPT or WAL_UNSUPPORTED_VERSION. */
function decodeHeader(path: string, format: Format, bytes: Buffer): { header: SegmentHeader; contentStart: number } {
  const outcome = format.decodeHeader(bytes)
  if (outcome.kind === 'ok') return outcome
  if (outcome.kind === 'unsupported') throw unsupportedVersionError(path, outcome.version)
  const message = `${path} has a corrupt header. ${REPAIR_ADVICE}`
  throw new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: path, offset: 0 })
}

/** Blocking form of `readWatermark`. It does not retry torn reads, so the caller must hold the lock. */
export function readWatermarkSync(fs: FileSystem, directory: string, logId: string): DurableWatermark | undefined {
  return parseWatermark(TwoSlotFile.readSync(fs, `${directory}/${WATERMARK_NAME}`, WATERMARK_MAGIC), logId)
}

/** Resolves to undefined if the watermark is missing, corrupt or belongs to another log. */
export async function readWatermark(
  fs: FileSystem,
  directory: string,
  logId: string,
): Promise<DurableWatermark | undefined> {
  return parseWatermark(await TwoSlotFile.read(fs, `${directory}/${WATERMARK_NAME}`, WATERMARK_MAGIC), logId)
}

function parseWatermark(found: SlotContent, logId: string): DurableWatermark | undefined {
  if (found.kind !== 'ok') return undefined
  const watermark = decodeWatermark(Buffer.from(found.payload))
  return watermark?.logId === logId ? watermark : undefined
}
