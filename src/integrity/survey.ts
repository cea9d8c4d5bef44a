import { assertLittleEndian } from '../codec/byte-order.js'
import { createFormat } from '../codec/create-format.js'
import { decodeManifest, MANIFEST_MAGIC, type Manifest } from '../codec/metadata/manifest.js'
import type { Format, FormatName } from '../codec/record/format.js'
import type { FileSystem } from '../common/backend/file-system.js'
import { MOVE_BACK } from '../common/corruption.js'
import { WalError } from '../common/errors.js'
import type { Finding } from '../common/types/reports.js'
import { isMissing } from '../file-system/errno.js'
import { ioError } from '../file-system/io-error.js'
import { TwoSlotFile } from '../file-system/two-slot-file.js'
import type { Claim } from '../segments/catalog/chain.js'
import { interpretManifest, noLog, readCatalog, readSegmentFile, readWatermark } from '../segments/catalog/load.js'
import { NO_RECOVERY_POINT } from '../segments/model/ends.js'
import { mergeEpochs } from '../segments/model/epoch.js'
import { type Catalog, MANIFEST_NAME } from '../segments/model/name.js'
import type { SegmentFile } from '../segments/model/segment.js'
import { openSegment } from '../segments/reading/open-segment.js'
import { minimum, pushAll } from '../util/arrays.js'
import { orUndefined } from '../util/promises.js'

/** The metadata of a log directory. Corruption is collected in `findings` instead of being thrown. */
export interface Survey {
  directory: string
  /** Inferred from the segment headers if neither manifest slot is readable. */
  manifest: Manifest
  isManifestRebuilt: boolean
  /** Read before listing the segments, so it cannot point past them while a writer is active. */
  watermark: Claim | undefined
  format: Format
  /** Segments whose header is readable, by id. */
  files: SegmentFile[]
  /** Segment files with an unreadable header. */
  headerless: Headerless[]
  findings: Finding[]
}

export interface Headerless {
  path: string
  /** Parsed from the file name. */
  id: number
  firstIndex: number
  fileBytes: number
}

/**
 * Reads the directory listing, manifest, watermark and segment headers, without writing or locking.
 *
 * @throws WAL_NOT_FOUND, WAL_UNSUPPORTED_VERSION, WAL_IO
 */
export async function surveyLog(fs: FileSystem, directory: string): Promise<Survey> {
  assertLittleEndian()
  const findings: Finding[] = []
  const stored = await readStoredManifest(fs, directory, findings)
  const watermark = stored && (await readWatermark(fs, directory, stored.logId))
  const catalog = await readCatalog(fs, directory).catch(error => {
    throw isMissing(error) ? noLog(directory) : ioError('listing', directory, error)
  })
  if (stored === undefined && catalog.segments.length === 0 && findings.length === 0) throw noLog(directory)
  if (!catalog.hasManifest) {
    const message = `${directory}/${MANIFEST_NAME} is missing. ${MOVE_BACK} The index range was inferred from the segments.`
    findings.push({ kind: 'manifest', message })
  }
  const headers = await readAllHeaders(fs, directory, catalog, stored)
  pushAll(findings, headers.findings)
  const { files, headerless } = headers
  const manifest = stored ?? rebuildManifest(files)
  const format = createFormat(manifest.format, manifest.logId)
  return {
    directory,
    manifest,
    isManifestRebuilt: stored === undefined,
    watermark,
    format,
    files,
    headerless,
    findings,
  }
}

type Headers = Pick<Survey, 'files' | 'headerless' | 'findings'>

/** Without a manifest, picks the format in which more headers decode. */
async function readAllHeaders(
  fs: FileSystem,
  directory: string,
  catalog: Catalog,
  stored: Manifest | undefined,
): Promise<Headers> {
  const names: FormatName[] = stored === undefined ? ['binary', 'ndjson'] : [stored.format]
  const tried: Headers[] = []
  for (const name of names) tried.push(await readHeaders(fs, directory, createFormat(name, ''), catalog))
  return tried.reduce((best, other) => (other.files.length > best.files.length ? other : best))
}

async function readStoredManifest(
  fs: FileSystem,
  directory: string,
  findings: Finding[],
): Promise<Manifest | undefined> {
  const path = `${directory}/${MANIFEST_NAME}`
  const found = await TwoSlotFile.inspect(fs, path, MANIFEST_MAGIC).catch(error => {
    throw isMissing(error) ? noLog(directory) : ioError('reading', path, error)
  })
  if (found.kind === 'unsupported') interpretManifest(path, found)
  const manifest = found.kind === 'ok' ? decodeManifest(Buffer.from(found.payload)) : undefined
  if (found.kind === 'missing') return undefined
  if (manifest === undefined) {
    const message = `${path} is corrupt in both slots. The index range was inferred from the segments.`
    findings.push({ kind: 'manifest', message })
  } else if (found.kind === 'ok' && found.corruptSlot !== undefined) {
    const { slot, offset } = found.corruptSlot
    const message = `${path}: slot ${slot} is corrupt, so the other slot is used. The next clean shutdown rewrites both.`
    findings.push({ kind: 'manifest', offset, message })
  }
  return manifest
}

async function readHeaders(fs: FileSystem, directory: string, format: Format, catalog: Catalog): Promise<Headers> {
  const headers: Headers = { files: [], headerless: [], findings: [] }
  for (const { name, id, firstIndex } of catalog.segments) {
    const path = `${directory}/${name}`
    try {
      headers.files.push({ id, firstIndex, ...(await readSegmentFile(fs, path, format)) })
    } catch (error) {
      // Deleted since the listing. The chain check reports it if the log still needs it.
      if (isMissing(error)) continue
      const finding = unreadable(path, firstIndex, error)
      headers.findings.push(finding)
      if (finding.kind === 'corrupt')
        headers.headerless.push({ path, id, firstIndex, fileBytes: await sizeOf(fs, path) })
    }
  }
  return headers
}

/** The uncompressed size of a segment or, if its start cannot be read, the size of the file. */
async function sizeOf(fs: FileSystem, path: string): Promise<number> {
  const file = await orUndefined(openSegment(fs, path))
  return file === undefined ? ((await fs.stat(path))?.size ?? 0) : file.size().finally(() => file.close())
}

/** Converts a header read error to a finding. Throws errors that do not indicate corruption. */
function unreadable(path: string, firstIndex: number, error: unknown): Finding {
  const { code, message } = error as NodeJS.ErrnoException
  // The error's message ends with advice. Whoever reports a finding gives their own.
  if (error instanceof WalError && error.code === 'WAL_CORRUPT')
    return { kind: 'corrupt', segment: path, offset: 0, firstIndex, message: `${path} has a corrupt header.` }
  if (code === 'EIO')
    return { kind: 'corrupt', segment: path, offset: 0, firstIndex, message: `${path} cannot be read: ${message}` }
  if (code === 'ELOOP' || code === 'EISDIR' || code === 'EINVAL')
    return {
      kind: 'foreign',
      segment: path,
      message: `${path} is named like a segment but is not a regular file: ${message}`,
    }
  throw ioError('reading', path, error)
}

/** Infers a manifest from segment headers: it starts at the lowest index found and has no recovery point. */
function rebuildManifest(files: readonly SegmentFile[]): Manifest {
  const newest = findNewestSegment(files)
  const own = files.filter(file => file.header.logId === newest?.header.logId)
  const epochs = mergeEpochs(own.map(({ header }) => header.epoch))
  const firstIndex = minimum([...own.map(file => file.header.firstIndex), Infinity])
  const initialEpoch = { counter: 0, id: '0'.repeat(16), startIndex: 1 }
  return {
    logId: newest?.header.logId ?? '0'.repeat(32),
    format: newest?.header.format ?? 'binary',
    encoding: newest?.header.encoding ?? '',
    firstIndex: firstIndex === Infinity ? 1 : firstIndex,
    newestId: 0,
    epochs: epochs.length === 0 ? [initialEpoch] : epochs,
    closed: false,
    backup: false,
    recoveryPoint: NO_RECOVERY_POINT,
  }
}

/** The newest segment with the most common log ID, so that a stray file cannot determine the log's identity. */
function findNewestSegment(files: readonly SegmentFile[]): SegmentFile | undefined {
  const votes = new Map<string, number>()
  for (const { header } of files) votes.set(header.logId, (votes.get(header.logId) ?? 0) + 1)
  const rank = ({ header }: SegmentFile) => votes.get(header.logId)!
  return [...files].sort((a, b) => rank(b) - rank(a) || b.header.id - a.header.id)[0]
}
