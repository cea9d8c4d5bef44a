import { invariantViolation, isError } from '../core/errors.js'
import { writeFully } from '../file-system/transfer.js'
import type { File, FileSystem } from '../file-system/types.js'
import { segmentName } from '../segments/model/name.js'
import type { Archive } from './archive.js'
import type { DamagedObject } from './archive-errors.js'
import { objectName } from './names.js'
import type { PlannedSegment } from './restore-plan.js'
import { lastIndexLost, type ObjectRecord, type PartRecord } from './state.js'

interface Placed {
  part: PartRecord
  segment: PlannedSegment
}

export interface FetchJob {
  archive: Archive
  fs: FileSystem
  directory: string
  segments: readonly PlannedSegment[]
  objects: ReadonlyMap<number, ObjectRecord>
  /** Requests at once. */
  concurrency: number
  /** What it throws ends the fetching. */
  onDamaged: (damage: DamagedObject) => void
  onProgress: (bytes: { done: number; total: number }) => void
}

/**
 * Fetches what the segments are made of, several objects at once, each verified as it arrives, and writes it to where it belongs. The
 * files are durable once it resolves; their names are not.
 */
export async function fetchParts(job: FetchJob): Promise<{ bytes: number; objects: number }> {
  const byObject = new Map<number, Placed[]>()
  for (const segment of job.segments) {
    for (const part of segment.parts) {
      const placed = byObject.get(part.object) ?? []
      byObject.set(part.object, placed)
      placed.push({ part, segment })
    }
  }
  const files = new SegmentFiles(job)
  const total = [...byObject.values()].flat().reduce((sum, { part, segment }) => sum + lengthOf(part, segment), 0)
  let done = 0
  const queue = [...byObject]
  const syncs: Promise<Error | undefined>[] = []
  const work = async () => {
    for (let next = queue.shift(); next !== undefined; next = queue.shift()) {
      const [sequence, placed] = next
      const payload = await fetchObject(job, sequence, placed)
      for (const { part, segment } of placed) {
        const length = lengthOf(part, segment)
        if (payload !== undefined) await files.write(segment, part.from, payload.subarray(part.at, part.at + length))
        // Syncing a file takes long, and nothing of the next object waits for it.
        syncs.push(files.partDone(segment).then(() => undefined, asError))
        done += length
        job.onProgress({ done, total })
      }
    }
  }
  try {
    await Promise.all(Array.from({ length: job.concurrency }, () => work().catch(error => stop(queue, error))))
    const failed = (await Promise.all(syncs)).find(error => error !== undefined)
    if (failed !== undefined) throw failed
  } finally {
    await Promise.all(syncs)
    await files.closeAll()
  }
  return { bytes: total, objects: byObject.size }
}

function asError(error: unknown): Error {
  return isError(error) ? error : new Error(String(error))
}

/** What is under way ends by itself; nothing more is begun. */
function stop(queue: unknown[], error: unknown): never {
  queue.length = 0
  throw error
}

function lengthOf({ from, to }: PartRecord, { end }: PlannedSegment): number {
  return Math.min(to, end) - from
}

/** The payload of an object; undefined where it is missing or not what was stored. */
async function fetchObject(job: FetchJob, sequence: number, placed: readonly Placed[]): Promise<Buffer | undefined> {
  const name = objectName(sequence)
  const found = await job.archive.object(sequence)
  const known = job.objects.get(sequence)
  const range = { firstIndex: Number.POSITIVE_INFINITY, lastIndex: 0 }
  for (const { part, segment } of placed) {
    const lastIndex = lastIndexLost(part, segment.parts)
    if (lastIndex < part.firstIndex) continue
    range.firstIndex = Math.min(range.firstIndex, part.firstIndex)
    range.lastIndex = Math.max(range.lastIndex, lastIndex)
  }
  if (found === undefined) return tell(job, { name, reason: 'is not there', kind: 'missing', ...range })
  if (found.damage !== undefined) return tell(job, { name, reason: found.damage, kind: 'corrupt', ...range })
  const { header, payload } = await job.archive.payloadOf(found.bytes)
  if (known !== undefined && known.digest !== header.digest)
    return tell(job, { name, reason: 'is another object than was stored there', kind: 'corrupt', ...range })
  return payload
}

function tell(job: FetchJob, damage: DamagedObject): undefined {
  job.onDamaged(damage)
  return undefined
}

/** The files that are being written, each open from its first part to its last. */
class SegmentFiles {
  readonly #job: FetchJob
  readonly #open = new Map<PlannedSegment, Promise<File>>()
  readonly #left = new Map<PlannedSegment, number>()

  constructor(job: FetchJob) {
    this.#job = job
    for (const segment of job.segments) this.#left.set(segment, segment.parts.length)
  }

  async write(segment: PlannedSegment, offset: number, bytes: Uint8Array): Promise<void> {
    const { fs, directory } = this.#job
    const { id, firstIndex } = segment.record
    const opened = this.#open.get(segment) ?? fs.open(`${directory}/${segmentName(id, firstIndex)}`, 'create')
    this.#open.set(segment, opened)
    await writeFully(await opened, bytes, offset)
  }

  async partDone(segment: PlannedSegment): Promise<void> {
    const left = this.#left.get(segment)! - 1
    if (left < 0) throw invariantViolation(`More parts of segment ${segment.record.id} arrived than were asked for.`)
    this.#left.set(segment, left)
    const opened = this.#open.get(segment)
    if (left > 0 || opened === undefined) return
    this.#open.delete(segment)
    const file = await opened
    try {
      await file.sync()
    } finally {
      await file.close()
    }
  }

  /** Of what was given up. */
  async closeAll(): Promise<void> {
    for (const opened of this.#open.values()) await opened.then(file => file.close()).catch(() => undefined)
  }
}
