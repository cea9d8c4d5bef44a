import { crc32OfAll } from '../../codec/bytes/crc32.js'
import type { File, FileSystem, Identity } from '../../common/backend/file-system.js'
import { logClosed, WalError } from '../../common/errors.js'
import { sizes } from '../../common/tuning.js'
import { isMissing, isOutOfDescriptors } from '../../file-system/errno.js'
import { ioError, withIoErrors } from '../../file-system/io-error.js'
import { removeFile } from '../../file-system/remove-file.js'
import { isHeldOpen, RENAME_PATIENCE_MS, RENAME_RETRY_MS, renameOnce } from '../../file-system/rename.js'
import { prepareDirectorySync, unlessOutOfDescriptors } from '../../file-system/sync-directory.js'
import { createTempFile } from '../../file-system/temp-file.js'
import { createIfMissing, writeFully } from '../../file-system/transfer.js'
import { erasingMarkerName, keyTableName, REWRITE_NAME } from '../../segments/model/name.js'
import type { Segment } from '../../segments/model/segment.js'
import { CompressedFile } from '../../segments/reading/compressed-file.js'
import { openSegment } from '../../segments/reading/open-segment.js'
import { ScanFailure } from '../../segments/reading/scan.js'
import { compress } from '../../segments/writing/compress.js'
import { lacksSpaceForFile } from '../../segments/writing/reserve.js'
import { readParts } from '../../segments/writing/rewrite.js'
import { abortable, onAbort } from '../../util/abort.js'
import { type Clock, pauseOrAbort } from '../../util/clock.js'
import { bestEffort } from '../../util/promises.js'
import type { Backups } from '../backups.js'
import type { FileKeyIndex, SwapKeyTable } from '../keys/key-index.js'
import { unreadable } from '../reading/errors.js'
import type { FileWriter } from '../writing/file-writer.js'

export interface RewriteRequest {
  /** The signal of the enclosing job. */
  signal: AbortSignal
  /** Selects the entries that become stubs. Without it, the content is unchanged. */
  erase?: ((index: number) => boolean) | undefined
  /** Without it, the copy is compressed only if the segment was, or if half of its bytes are stubs. */
  compress?: boolean | undefined
  /** Reports each part of the segment that was copied. An exception aborts the rewrite. */
  onBytes?: (bytes: number) => void
}

export interface RewriterHost {
  fs: FileSystem
  clock: Clock
  writer: Pick<FileWriter<never>, 'store' | 'maintain'>
  keyIndex: Pick<FileKeyIndex, 'whileReplacing'>
  backups: Pick<Backups, 'isRunning' | 'idle'>
  /** Called in the write queue after the rename. */
  onReplaced: (segment: Segment, change: { mayHaveErased: boolean }) => void
}

/** Free space that a rewrite leaves to appends, unless the segment is smaller. */
const HEADROOM_WINDOWS = 4

/** Replaces the files of sealed segments, for erasure and compression. Runs one job at a time. */
export class Rewriter {
  readonly #host: RewriterHost
  readonly #jobs = new Set<AbortController>()
  #last: Promise<unknown> = Promise.resolve()
  #stopReason: WalError | undefined

  constructor(host: RewriterHost) {
    this.#host = host
  }

  /** Runs `job` after all earlier ones. The job's signal aborts with `signal`, and when the log closes or fails. */
  async enqueue<R>(job: (signal: AbortSignal) => Promise<R>, signal?: AbortSignal): Promise<R> {
    signal?.throwIfAborted()
    if (this.#stopReason !== undefined) throw this.#stopReason
    const controller = new AbortController()
    const unsubscribe = signal && onAbort(signal, reason => controller.abort(reason))
    const earlier = this.#last
    const running = abortable(earlier, controller.signal).then(() => job(controller.signal))
    this.#last = running.then(
      () => undefined,
      () => earlier,
    )
    this.#jobs.add(controller)
    try {
      return await running
    } finally {
      this.#jobs.delete(controller)
      unsubscribe?.()
    }
  }

  /** Aborts all jobs, with `WAL_CLOSED` unless the log has failed. */
  stop(failure?: WalError): void {
    this.#stopReason ??= failure ?? logClosed(this.#host.writer.store.directory)
    for (const job of this.#jobs) job.abort(this.#stopReason)
  }

  /** Aborts all jobs and waits until they stop accessing the log's files. */
  async close(): Promise<void> {
    this.stop()
    await this.#last
  }

  /**
   * Replaces the file of a sealed segment. Call it only within a job. Resolves with the number of entries that became
   * stubs, or with undefined if the rewrite was discarded because the segment was truncated, deleted or replaced.
   *
   * Invariant: the new file has the offsets and checksums of the old one, so any mix of old and new files is a valid log.
   *
   * 1. Write `compact.tmp`, fsync it, and read it back. An error removes it and leaves the log running. A crash leaves
   *    an orphan file, which the next open deletes.
   * 2. Wait for running backups. Their snapshot may not include the deletions that this rewrite applies.
   * 3. In the write queue, check that the segment is still in the chain and that its file is the one that was read.
   * 4. If entries were erased, delete the key table and sync the directory. The table lists the erased entries, and
   *    would pass its identity check. A crash leaves a missing cache file.
   * 5. Rename, and sync the directory. A crash in between leaves the old or the new file. If that fsync fails, every later
   *    process sees the stubs, but no later fsync is sure to persist them. So an erasure keeps a marker file during this
   *    step, and compact() rewrites each segment that still has one. The marker needs no fsync, because it describes only
   *    the page cache.
   *
   * Where an open file cannot be replaced, steps 2 to 5 are repeated for a few seconds while the rename is refused. The
   * waiting happens outside the write queue, so appends continue. After that, the call rejects with WAL_IO.
   */
  rewrite(segment: Segment, request: RewriteRequest): Promise<{ erasedEntries: number } | undefined> {
    return this.#host.writer.store.reserve.useGrowth(() => this.#rewriteOnce(segment, request), lacksSpaceForFile)
  }

  async #rewriteOnce(segment: Segment, request: RewriteRequest): Promise<{ erasedEntries: number } | undefined> {
    const { fs, writer, keyIndex } = this.#host
    const { store } = writer
    let source: File | undefined
    let temporary: string | undefined
    try {
      request.signal.throwIfAborted()
      await store.ownership.assert()
      source = await openForScan(fs, segment.path, segment)
      const file = await createTempFile(fs, `${store.directory}/${REWRITE_NAME}`)
      temporary = file.path
      const { erasedEntries, crc } = await this.#write(segment, source, file, request).finally(() => file.close())
      await this.#readBack(segment, file.path, crc, request.signal)
      const replacement = { segment, identifySource: await holdIdentity(fs, source), path: file.path, request }
      const isReplaced = await (request.erase === undefined
        ? this.#replace(replacement, undefined)
        : keyIndex.whileReplacing(segment, file.path, request.signal, swap => this.#replace(replacement, swap)))
      if (!isReplaced) return undefined
      temporary = undefined
      return { erasedEntries }
    } catch (error) {
      request.signal.throwIfAborted()
      if (error instanceof Obsolete || (isMissing(error) && !store.segments.includes(segment))) return undefined
      throw store.corruption.note(error instanceof ScanFailure ? unreadable(error, segment.firstIndex) : error)
    } finally {
      source?.closeSync()
      // If the log was taken over, the name may be in use by its new writer. That writer also deletes orphan files.
      if (temporary !== undefined && store.ownership.lost === undefined) await bestEffort(fs.unlink(temporary))
    }
  }

  async #write(segment: Segment, source: File, file: File, request: RewriteRequest) {
    const { format } = this.#host.writer.store
    const written = { erasedEntries: 0, crc: 0 }
    const assertWanted = () => this.#assertWanted(segment, request.signal)
    async function* content(): AsyncGenerator<Buffer> {
      for await (const { bytes, erasedEntries } of readParts(source, format, segment, request.erase)) {
        assertWanted()
        written.erasedEntries += erasedEntries
        written.crc = crc32OfAll(bytes, written.crc)
        yield bytes
        request.onBytes?.(bytes.length)
      }
    }
    const compresses =
      request.compress || source instanceof CompressedFile || (await this.#isMostlyStubs(segment, source, request))
    let offset = 0
    for await (const bytes of compresses ? compress(content(), request.signal) : content()) {
      await this.#assertHeadroom(segment, bytes.length)
      await writeFully(file, bytes, offset)
      offset += bytes.length
    }
    await file.sync()
    return written
  }

  /** Stubs keep their size, so only compression frees their space. Below half, it is not worth the slower reads. */
  async #isMostlyStubs(segment: Segment, source: File, { erase, signal }: RewriteRequest): Promise<boolean> {
    const parts = readParts(source, this.#host.writer.store.format, segment, erase, { isDryRun: true })
    let excess = 0
    for await (const { bytes, stubBytes } of parts) {
      this.#assertWanted(segment, signal)
      excess += 2 * stubBytes - bytes.length
    }
    return excess >= 0
  }

  /** The open file of a deleted segment still takes disk space, which a paused log may be waiting for. */
  #assertWanted(segment: Segment, signal: AbortSignal): void {
    signal.throwIfAborted()
    if (!this.#host.writer.store.segments.includes(segment)) throw new Obsolete()
  }

  /** Filling the disk would pause the log, or make `whenFull: 'drop-oldest'` drop entries. */
  async #assertHeadroom({ path, bytes }: Segment, writeBytes: number): Promise<void> {
    const { fs, writer } = this.#host
    const headroom = Math.min(bytes, HEADROOM_WINDOWS * sizes.windowBytes)
    const freeBytes = (await fs.freeBytes?.(writer.store.directory)) ?? Infinity
    if (freeBytes >= writeBytes + headroom) return
    throw noSpaceToRewrite(path, bytes + headroom)
  }

  /** The rename destroys the only copy of the segment, so its replacement must first pass the scan of a reader. */
  async #readBack(segment: Segment, path: string, expectedCrc: number, signal: AbortSignal): Promise<void> {
    const { fs, writer } = this.#host
    const file = await openForScan(fs, path, segment)
    let crc: number | undefined = 0
    try {
      for await (const { bytes } of readParts(file, writer.store.format, segment)) {
        signal.throwIfAborted()
        crc = crc32OfAll(bytes, crc)
      }
    } catch (error) {
      if (!(error instanceof ScanFailure)) throw error
      crc = undefined
    } finally {
      await file.close()
    }
    if (crc === expectedCrc) return
    throw corruptCopy(segment.path)
  }

  /** Steps 2 to 5 of `rewrite`. */
  async #replace(replacement: Replacement, swapKeyTable: SwapKeyTable | undefined): Promise<boolean> {
    const { fs, clock, writer, backups } = this.#host
    const { signal } = replacement.request
    let deadline: number | undefined
    for (;;) {
      await abortable(backups.idle(), signal)
      const outcome = await writer.maintain(async () => {
        if (signal.aborted || backups.isRunning) return undefined
        const syncNames = prepareDirectorySync(fs, writer.store.directory)
        return (await this.#prepareRename(replacement)) && this.#rename(replacement, swapKeyTable, syncNames)
      })
      if (typeof outcome === 'boolean') return outcome
      if (outcome === undefined) continue

      deadline ??= clock.monotonic() + RENAME_PATIENCE_MS
      if (clock.monotonic() >= deadline) throw heldOpenError(replacement.segment, outcome.refusal)
      await pauseOrAbort(clock, RENAME_RETRY_MS, signal)
    }
  }

  /** Throws only WalErrors, which leave the log running. */
  #prepareRename({ segment, identifySource, request }: Replacement): Promise<boolean> {
    const { fs, writer } = this.#host
    return withIoErrors('replacing', segment.path, async () => {
      await writer.store.ownership.assert()
      if (!writer.store.segments.includes(segment) || (await isReplaced(fs, segment.path, identifySource))) return false
      if (request.erase !== undefined) await removeFile(fs, keyTableName(segment.path))
      return true
    })
  }

  /** A failed fsync, or a rename whose effect is unknown, fails the log. */
  async #rename(
    { segment, path, request }: Replacement,
    swapKeyTable: SwapKeyTable | undefined,
    syncNames: () => Promise<void>,
  ): Promise<true | { refusal: unknown }> {
    const { fs, onReplaced } = this.#host
    const erases = request.erase !== undefined
    const syncErasure = () =>
      syncNames().catch(error => {
        throw isOutOfDescriptors(error) ? ioError('replacing', segment.path, error) : error
      })
    const marker = erasingMarkerName(segment.path)
    // A marker that stays behind costs only another rewrite.
    const removeMarker = () => bestEffort(removeFile(fs, marker))

    if (erases) await syncErasure()
    const isMarkerNew = erases && (await withIoErrors('replacing', segment.path, () => createIfMissing(fs, marker)))
    try {
      await renameOnce(fs, path, segment.path)
    } catch (error) {
      const isRefused = isHeldOpen(fs, error)
      if (!isRefused && (await fs.stat(path)) === undefined) throw error
      if (isMarkerNew) await removeMarker()
      if (isRefused) return { refusal: error }
      throw ioError('replacing', segment.path, error)
    }
    onReplaced(segment, { mayHaveErased: erases })
    if (erases) await syncErasure().then(removeMarker).finally(swapKeyTable)
    else await unlessOutOfDescriptors(syncNames()) // The old and the new file have the same entries.
    return true
  }
}

async function openForScan(fs: FileSystem, path: string, { bytes }: Segment): Promise<File> {
  const file = await openSegment(fs, path, bytes)
  if (file instanceof CompressedFile) file.readsSingleBlocks = true
  return file
}

/** The segment was deleted or truncated during its rewrite. */
class Obsolete extends Error {}

interface Replacement {
  segment: Segment
  /** Identifies the old file, as it was read. */
  identifySource: () => Identity | undefined
  path: string
  request: RewriteRequest
}

/**
 * The old file normally stays open, so that its inode number cannot be reused. Where that would prevent the rename, it
 * is closed. NTFS counts the reuses of a file record in its ID, so a new file cannot be mistaken for the old one.
 */
async function holdIdentity(fs: FileSystem, source: File): Promise<Replacement['identifySource']> {
  const stored = source instanceof CompressedFile ? source.stored : source
  if (!fs.cannotReplaceOpenFile) return () => stored.identify?.()

  const identity = stored.identify?.()
  await source.close()
  return () => identity
}

/** Whether `path` now names another file than the one that was read, such as one restored from a backup. */
async function isReplaced(
  fs: FileSystem,
  path: string,
  identifySource: Replacement['identifySource'],
): Promise<boolean> {
  if (fs.identify === undefined) return false
  const [current] = await fs.identify([path])
  const source = identifySource()
  return source !== undefined && (current?.device !== source.device || current.inode !== source.inode)
}

function heldOpenError({ path }: Segment, cause: unknown): WalError {
  const message = `Cannot replace ${path}: another process or a backup has kept it open for ${RENAME_PATIENCE_MS} ms, and this system cannot replace an open file. The segment is unchanged, so nothing in it was erased. Try again when the followers, backups and antivirus scans that read it have finished.`
  return new WalError('WAL_IO', message, { segment: path, cause })
}

function noSpaceToRewrite(path: string, neededBytes: number): WalError {
  const message = `Not enough disk space to rewrite ${path}, which needs up to ${neededBytes} bytes. The segment is unchanged. Free some space and try again.`
  return new WalError('WAL_NO_SPACE', message, { segment: path })
}

function corruptCopy(path: string): WalError {
  const message = `Checksum mismatch in the rewritten copy of ${path}. The segment is unchanged. Check the disk and memory of this machine.`
  return new WalError('WAL_IO', message, { segment: path })
}
