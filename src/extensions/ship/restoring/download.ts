// Writes archived state to a local directory.

import { CheckpointDirectory } from '../../../checkpoints/checkpoint-directory.js'
import { validHint, withHint } from '../../../checkpoints/hint.js'
import type { Manifest } from '../../../codec/metadata/manifest.js'
import type { FileSystem } from '../../../common/backend/file-system.js'
import { WalError } from '../../../common/errors.js'
import { removeIfExists } from '../../../file-system/remove-file.js'
import { syncDirectory } from '../../../file-system/sync-directory.js'
import { writeFully } from '../../../file-system/transfer.js'
import { closedManifest } from '../../../segments/backup/staging-directory.js'
import { CONSUMERS_NAME, segmentName } from '../../../segments/model/name.js'
import { driveYielding } from '../../../segments/reading/window.js'
import { withClosing } from '../../../util/promises.js'
import { type Archive, type ObjectRef, readExtents } from '../archive/archive.js'
import { checkSegment, finalCrc } from '../archive/intact.js'
import type { RestorePoint } from '../archive/object.js'
import { lossesInPlan, type Plan, type PlannedSegment } from '../archive/plan.js'
import { prefetch } from '../stores/store-client.js'
import type { RestoreOptions } from '../types.js'

export function assertComplete(archive: Archive, plan: Plan): void {
  const [loss] = lossesInPlan(archive, plan)
  if (loss !== undefined) throw archive.corruptionError(loss.hole, loss)
}

/** A local segment file whose first `bytes` are durable and match the archive. */
interface LocalSegment {
  salt: string
  /** The sequence number at which the upload that the file came from began. */
  sequence: number
  bytes: number
  /** The CRC of the commit up to which the file was verified. */
  verifiedCrc?: number | undefined
}

/** Downloads segment files. It remembers its progress, so that a retry or a later plan fetches only the rest. */
export class SegmentDownloader {
  objects = 0
  readonly #archive: Archive
  readonly #fs: FileSystem
  readonly #directory: string
  /** By path. */
  readonly #files = new Map<string, LocalSegment>()

  constructor(archive: Archive, fs: FileSystem, directory: string) {
    this.#archive = archive
    this.#fs = fs
    this.#directory = directory
  }

  path({ segment }: PlannedSegment): string {
    return `${this.#directory}/${segmentName(segment.id, segment.firstIndex)}`
  }

  /** Writes and fsyncs the plan's segments, oldest first. */
  async download(plan: Plan, onProgress: RestoreOptions['onProgress']): Promise<void> {
    const jobs = plan.segments
      .filter(({ extents }) => extents.length > 0)
      .map(planned => {
        const local = this.#localSegment(planned)
        return {
          planned,
          local,
          extents: planned.extents.filter(({ end }) => Math.min(end.offset, planned.offset) > local.bytes),
        }
      })

    const total = planBytes(plan)
    let done = jobs.reduce((sum, { planned, local }) => sum + Math.min(local.bytes, planned.offset), 0)

    const needed = jobs.flatMap(({ extents }) => extents)
    const parts = readExtents(needed, objects => this.#readObjects(objects))

    try {
      for (const { planned, local, extents } of jobs.filter(({ extents }) => extents.length > 0)) {
        const path = this.path(planned)
        const isNew = this.#files.get(path) !== local
        if (isNew) await removeIfExists(this.#fs, path)
        const file = await this.#fs.open(path, isNew ? 'create' : 'write')
        this.#files.set(path, local)

        let written = local.bytes
        try {
          for (const { start, end } of extents) {
            const bytes = (await parts.next()).value!
            const from = Math.max(start, written)
            const to = Math.min(end.offset, planned.offset)
            await writeFully(file, bytes.subarray(from - start, to - start), from)
            done += to - written
            written = to
            onProgress?.({ done, total, unit: 'bytes' })
          }
        } finally {
          await file.sync().finally(() => file.close())
          local.bytes = written
        }
      }
    } finally {
      await parts.return()
    }

    await syncDirectory(this.#fs, this.#directory)
  }

  async *#readObjects(objects: readonly ObjectRef[]): AsyncGenerator<Buffer, void> {
    const archive = this.#archive
    for await (const { payload } of prefetch(objects, archive.concurrency, object => archive.read(object, 'all'))) {
      this.objects++
      yield payload
    }
  }

  /** Rejects with WAL_CORRUPT unless the files of a complete, downloaded plan form an intact log. */
  async verify(plan: Plan, signal: AbortSignal | undefined): Promise<void> {
    for (const [slot, planned] of plan.segments.entries()) {
      signal?.throwIfAborted()
      const local = this.#localSegment(planned)
      const crc = finalCrc(plan, slot)
      if (crc !== undefined && crc === local.verifiedCrc) continue

      const finding = await withClosing(await this.#fs.open(this.path(planned), 'read'), file =>
        driveYielding(file, checkSegment(this.#archive, plan, slot)),
      )
      if (finding !== undefined) {
        const { message, object, ...details } = finding
        throw new WalError('WAL_CORRUPT', message, { ...details, segment: object })
      }
      local.verifiedCrc = crc
    }
  }

  /** A segment that was uploaded again starts over, because it may have stubs now or come from another owner. */
  #localSegment(planned: PlannedSegment): LocalSegment {
    const { salt } = planned.segment
    const { sequence } = planned.extents[0]!
    const known = this.#files.get(this.path(planned))
    return known?.salt === salt && known.sequence === sequence ? known : { salt, sequence, bytes: 0 }
  }

  /** Deletes the segment files, and the bytes of the newest segment, that only an earlier plan needed. Call it last. */
  async removeExcess(plan: Plan): Promise<void> {
    const needed = new Set(plan.segments.filter(({ extents }) => extents.length > 0).map(planned => this.path(planned)))
    for (const path of this.#files.keys()) if (!needed.has(path)) await this.#fs.unlink(path)

    const newest = plan.segments.at(-1)!
    const path = this.path(newest)
    if (!needed.has(path) || (await this.#fs.stat(path))!.size <= newest.offset) return
    await withClosing(await this.#fs.open(path, 'write'), async file => {
      await file.truncate(newest.offset)
      await file.sync()
    })
  }
}

export function planBytes({ segments }: Plan): number {
  return segments.reduce((sum, { extents, offset }) => sum + Math.min(offset, extents.at(-1)?.end.offset ?? 0), 0)
}

/**
 * The manifest of a cleanly closed copy. The `backup` flag makes its first write start a new segment and epoch. It has no
 * `compactedIndex`, because archived segments can predate an erasure.
 */
export function createManifest(logId: string, copyId: string, { point, firstIndex, lastIndex }: Plan): Manifest {
  const { format, encoding, epochs, segment, end, facts } = point
  // If the restored log takes the archive over, its restore points must still show the truncation.
  const endAtTruncation = Math.min(point.endAtTruncation ?? 0, lastIndex)
  const log = { logId, copyId, format, encoding, firstIndex, endAtTruncation, epochs: [...epochs], backup: true }
  // A restore point does not show whether its newest segment has producer changes, so the first writer scans it.
  return closedManifest({ ...log, facts, mayHaveProducers: true }, { id: segment.id, end })
}

export async function writeCheckpoints(
  fs: FileSystem,
  directory: string,
  logId: string,
  consumers: RestorePoint['consumers'],
): Promise<void> {
  const store = new CheckpointDirectory(fs, `${directory}/${CONSUMERS_NAME}`, [])
  for (const [name, archived] of consumers) {
    // The hint is optional, so one that is not valid is dropped instead of failing the restore.
    const position = withHint(archived, validHint(archived.ahead, archived.index))
    await store.store(name, { logId, position }, { replace: true }).finally(() => store.release(name))
  }
}
