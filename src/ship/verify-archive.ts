import type { Progress } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, rules } from '../core/validate.js'
import { systemClock } from '../util/clock.js'
import { Archive, type Newest } from './archive.js'
import { type DamagedObject, storeFailure } from './archive-errors.js'
import { OBJECTS_PREFIX, objectName } from './names.js'
import type { KeySource } from './object-encoding.js'
import { decodeObjectHeader, OBJECT_HEADER_BYTES, objectBytes } from './object-header.js'
import { storeRule } from './ship-wal.js'
import { lastIndexLost, type ObjectRecord, type PartRecord, referredObjects } from './state.js'
import type { ArchiveStore } from './store.js'
import { StoreCaller } from './store-caller.js'
import { StoreError } from './store-error.js'

/** Options of `verifyArchive`. */
export interface VerifyArchiveOptions {
  /**
   * True: every object is fetched, and its content compared with what was stored. Default false: whether each is there, as long as it was,
   * with the header it had; that costs a list and 256 bytes of each.
   */
  full?: boolean
  /** Gives the 32 bytes of the key of that name, for an archive that is encrypted. */
  key?: KeySource
  /** Requests at once. Default 6. */
  concurrency?: number
  /** How long a request may take, in milliseconds, beside a second for every 128 KiB. Default 10,000. */
  requestTimeoutMs?: number
  signal?: AbortSignal
  /** Objects looked at, in bytes as they are stored. What it throws ends the call. */
  onProgress?: (progress: Progress) => void
}

/** What is wrong with an object of an archive. */
export interface ArchiveFinding {
  kind: 'missing' | 'corrupt'
  /** Its name in the store. */
  object: string
  /** Entries that no restore would have without it; absent where it holds none that count. */
  firstIndex?: number
  lastIndex?: number
  message: string
}

/** What `verifyArchive` found. */
export interface ArchiveReport {
  /** No findings. */
  ok: boolean
  findings: ArchiveFinding[]
  /** 32 hex digits. */
  logId: string
  /** What a restore of the newest moment would bring back. */
  firstIndex: number
  lastIndex: number
  /** Milliseconds since the Unix epoch: when the newest object was written, by the writer's clock. */
  newestAt: number
  /** Objects that restores need, to whatever moment, and their bytes as they are stored. */
  objects: number
  bytes: number
  /** Segments in the archive, those of truncated histories included. */
  segments: number
}

const optionRules = {
  full: rules.boolean,
  key: rules.function,
  concurrency: integerOf(1, 256),
  requestTimeoutMs: rules.duration,
  signal: rules.signal,
  onProgress: rules.function,
}
const ATTEMPTS = 8

/**
 * Looks whether everything that restores need is in the archive, beside its shipper or without one. Changes nothing.
 *
 * Rejects with WAL_NOT_FOUND (no archive there, or nothing shipped yet), WAL_CORRUPT (nothing is left that tells what there should be),
 * WAL_MISMATCH (another key), WAL_IO, WAL_INVALID_OPTION, or the signal's reason; misuse by type is a TypeError.
 */
export async function verifyArchive(store: ArchiveStore, options: VerifyArchiveOptions = {}): Promise<ArchiveReport> {
  checkArgument('verifyArchive()', 'store', store, storeRule)
  checkOptions('verifyArchive()', options, optionRules)
  const { signal = new AbortController().signal, requestTimeoutMs: deadlineMs = 10_000 } = options
  const limits = { deadlineMs, minBytesPerSecond: 128 << 10, attempts: ATTEMPTS }
  const archive = new Archive(new StoreCaller({ store, clock: systemClock, signal, ...limits }), options.key)
  try {
    await archive.marker()
    const findings: ArchiveFinding[] = []
    const newest = await archive.newestOrThrow(damage => findings.push(newestFinding(archive, damage)))
    return await verify(archive, newest, { options, findings })
  } catch (error) {
    throw storeFailure(store.name, 'verifying the archive', error)
  }
}

async function verify(
  archive: Archive,
  newest: Newest,
  { options, findings }: { options: VerifyArchiveOptions; findings: ArchiveFinding[] },
): Promise<ArchiveReport> {
  const { state, split, header } = newest
  const referred = [...referredObjects(state, split.base)].sort((a, b) => a - b)
  const total = referred.reduce((sum, sequence) => sum + (state.objects.get(sequence)?.bytes ?? 0), 0)
  const partsOf = new Map<number, PartRecord[]>()
  for (const { parts } of state.segments)
    for (const part of parts) {
      const lost = { ...part, lastIndex: lastIndexLost(part, parts) }
      partsOf.set(part.object, [...(partsOf.get(part.object) ?? []), lost])
    }
  const listed = new Map((await archive.caller.list(OBJECTS_PREFIX)).map(({ name, bytes }) => [name, bytes]))
  const queue = [...referred]
  let done = 0
  const work = async () => {
    for (let sequence = queue.shift(); sequence !== undefined; sequence = queue.shift()) {
      const known = state.objects.get(sequence)
      const look = options.full === true ? lookInFull : lookAtHeader
      const problem = await look(archive, sequence, { known, listed, parts: partsOf.get(sequence) ?? [] })
      if (problem !== undefined) findings.push(findingOf(archive, sequence, problem, partsOf.get(sequence) ?? []))
      done += known?.bytes ?? 0
      options.onProgress?.({ done, total, unit: 'bytes' })
    }
  }
  await Promise.all(Array.from({ length: options.concurrency ?? 6 }, work))
  findings.sort((a, b) => (a.object < b.object ? -1 : 1))
  return {
    ok: findings.length === 0,
    findings,
    logId: header.logId,
    firstIndex: state.log.firstIndex,
    lastIndex: state.log.lastIndex,
    newestAt: header.writtenAt,
    objects: referred.length,
    bytes: total,
    segments: state.segments.length,
  }
}

function newestFinding(archive: Archive, { name, kind, reason, firstIndex, lastIndex }: DamagedObject): ArchiveFinding {
  const message = `The newest object ${name} of the archive in ${archive.storeName} ${reason}; what it added is lost.`
  return { kind, object: name, ...(lastIndex < firstIndex ? {} : { firstIndex, lastIndex }), message }
}

interface Problem {
  kind: ArchiveFinding['kind']
  reason: string
}
interface Expected {
  /** Unknown of the newest object, which has been read. */
  known: ObjectRecord | undefined
  listed: ReadonlyMap<string, number>
  parts: readonly PartRecord[]
}

async function lookAtHeader(
  archive: Archive,
  sequence: number,
  { known, listed }: Expected,
): Promise<Problem | undefined> {
  if (known === undefined) return undefined
  const name = objectName(sequence)
  const size = listed.get(name) ?? known.bytes
  if (size !== known.bytes) return { kind: 'corrupt', reason: `has ${size} bytes instead of ${known.bytes}` }
  const bytes = await archive.caller.get(name, { start: 0, end: OBJECT_HEADER_BYTES }).catch(asDamage)
  if (bytes === undefined) return { kind: 'missing', reason: 'is not there' }
  const reading = decodeObjectHeader(bytes)
  const isSame =
    reading.kind === 'ok' && reading.header.digest === known.digest && objectBytes(reading.header) === known.bytes
  return isSame ? undefined : { kind: 'corrupt', reason: 'has another header than was stored' }
}

/** An object that ends before its header does is no failed request. */
function asDamage(error: unknown): Buffer {
  if (error instanceof StoreError && error.kind === 'damaged') return Buffer.alloc(0)
  throw error
}

async function lookInFull(
  archive: Archive,
  sequence: number,
  { known, parts }: Expected,
): Promise<Problem | undefined> {
  const found = await archive.object(sequence)
  if (found === undefined) return { kind: 'missing', reason: 'is not there' }
  if (found.damage !== undefined) return { kind: 'corrupt', reason: found.damage }
  const { header, payload } = await archive.payloadOf(found.bytes)
  if (known !== undefined && header.digest !== known.digest)
    return { kind: 'corrupt', reason: 'is another object than was stored there' }
  const needed = Math.max(0, ...parts.map(({ at, from, to }) => at + to - from))
  return payload.length >= needed
    ? undefined
    : { kind: 'corrupt', reason: `holds ${payload.length} bytes instead of ${needed}` }
}

function findingOf(
  archive: Archive,
  sequence: number,
  { kind, reason }: Problem,
  parts: readonly PartRecord[],
): ArchiveFinding {
  const object = objectName(sequence)
  const withEntries = parts.filter(({ firstIndex, lastIndex }) => lastIndex >= firstIndex)
  const firstIndex = Math.min(...withEntries.map(part => part.firstIndex))
  const lastIndex = Math.max(...withEntries.map(part => part.lastIndex))
  const hasEntries = withEntries.length > 0
  const lost = hasEntries ? `entries ${firstIndex} to ${lastIndex} are lost` : 'no entry is concerned'
  const message = `The object ${object} of the archive in ${archive.storeName} ${reason}; ${lost}.`
  return { kind, object, ...(hasEntries ? { firstIndex, lastIndex } : {}), message }
}
