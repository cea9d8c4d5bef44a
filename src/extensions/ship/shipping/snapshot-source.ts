import { createHash } from 'node:crypto'
import type { File, FileSystem } from '../../../common/backend/file-system.js'
import { readFully } from '../../../file-system/transfer.js'
import { checkSnapshot, readStateOffset } from '../../../segments/snapshots/snapshot-file.js'
import { bestEffort } from '../../../util/promises.js'
import type { SnapshotRef } from '../archive/object.js'

export interface SnapshotContent extends Pick<SnapshotRef, 'sha256' | 'savedAt'> {
  contentId: string
  bytes: number
}

/**
 * Reads a snapshot file for its upload.
 *
 * The file stays open between parts, because a busy view can replace it faster than a slow link uploads it. But an open
 * file keeps its disk space and its erased data, so `release()` closes it during an outage. The next part opens it
 * again, and rejects with ENOENT if the view has deleted it.
 */
export class SnapshotSource {
  readonly #fs: FileSystem
  readonly #path: string
  #file: File | undefined
  #isWaitingForStore = false

  constructor(fs: FileSystem, path: string) {
    this.#fs = fs
    this.#path = path
  }

  /** Verifies and hashes the file. Rejects if it cannot be read, because it may be intact then. */
  async inspect(): Promise<SnapshotContent | { problem: string }> {
    const file = await this.#open()
    const bytes = await file.size()
    const stateOffset = await readStateOffset(file, bytes)
    const fileHash = createHash('sha256')
    const contentHash = createHash('sha256')
    const read = await checkSnapshot(file, bytes, (piece, offset) => {
      fileHash.update(piece)
      contentHash.update(piece.subarray(Math.max(0, stateOffset - offset)))
    })
    if ('readError' in read) throw read.readError
    if ('problem' in read) return read

    // A view saves at each start, so a file that differs only in its time has the same content.
    contentHash.update(JSON.stringify({ ...read.metadata, savedAt: 0 }))
    const savedAt = Math.trunc(read.metadata.savedAt)
    return { bytes, savedAt, sha256: fileHash.digest('hex'), contentId: contentHash.digest('hex') }
  }

  /** Passes the first `bytes` of the file to `store`. The memory of a part is used again for the next one. */
  async send(bytes: number, partBytes: number, store: (part: Buffer) => Promise<void>): Promise<void> {
    const buffer = Buffer.allocUnsafeSlow(Math.min(partBytes, bytes))
    for (let offset = 0; offset < bytes; offset += buffer.length) {
      const length = Math.min(buffer.length, bytes - offset)
      const count = await readFully(await this.#open(), buffer, length, offset)
      if (offset + length === bytes) await this.close()

      this.#isWaitingForStore = true
      await store(buffer.subarray(0, count))
      this.#isWaitingForStore = false
    }
  }

  /** Closes the file, unless it is being read. */
  release(): void {
    // Nothing was written, so a failed close loses nothing.
    if (this.#isWaitingForStore) void bestEffort(this.close())
  }

  async close(): Promise<void> {
    const file = this.#file
    this.#file = undefined
    await file?.close()
  }

  async #open(): Promise<File> {
    this.#file ??= await this.#fs.open(this.#path, 'read')
    return this.#file
  }
}
