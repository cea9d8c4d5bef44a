import { createHash, randomBytes } from 'node:crypto'
import { isConsumerName } from '../../checkpoints/name.js'
import { MAX_EPOCHS } from '../../codec/metadata/manifest.js'
import { reasonOf } from '../../core/errors.js'
import { parsePosition } from '../../core/position.js'
import { isMissing } from '../../file-system/errno.js'
import { assertNotLinked } from '../../file-system/linked-directory.js'
import { readFile } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'
import type { FollowView } from '../../segments/follower/view.js'
import {
  encodeSnapshot,
  parseSnapshotIndex,
  readSnapshot,
  type SnapshotMetadata,
} from '../../segments/snapshots/snapshot-file.js'
import type { Archive } from './archive.js'
import { erasuresOf } from './backlog.js'
import type { ObjectInfo, RestorePoint, SnapshotRef } from './object.js'
import { hasAllParts, isInHistory, partName, SNAPSHOTS_PREFIX } from './snapshots.js'

/** The log's state, the oldest upload that it needs, and the header of the next upload. */
interface Moment {
  log: FollowView
  base: number
  info: ObjectInfo
}

interface Uploaded {
  snapshot: SnapshotRef
  /** While this is unchanged, the snapshot and the entries after it give the same state as any later snapshot. */
  context: string
  /** The oldest upload that the entries after it need. */
  base: number
}

/** Replaces the archived snapshots that no longer serve, in the background. Entries never wait for it. See snapshots.ts. */
export class SnapshotUploader {
  /** By view. */
  readonly problems = new Map<string, string>()
  /** Never rejects. */
  running: Promise<void> | undefined
  readonly #archive: Archive
  readonly #fs: FileSystem
  readonly #directory: string
  readonly #partBytes: number
  readonly #corruptPaths = new Set<string>()
  readonly #uploaded = new Map<string, Uploaded>()
  #views: string[] = []

  constructor(archive: Archive, fs: FileSystem, logDirectory: string, partBytes: number) {
    this.#archive = archive
    this.#fs = fs
    this.#directory = `${logDirectory}/${SNAPSHOTS_PREFIX}`
    this.#partBytes = partBytes
  }

  get hasViews(): boolean {
    return this.#views.length > 0
  }

  /** Finds the views, and starts the uploads that are due, unless some are running. */
  async start(moment: Moment): Promise<void> {
    const views: string[] = []
    for (const view of ((await this.#list(this.#directory.slice(0, -1))) ?? this.#views).filter(isConsumerName))
      if ((await this.#recentPaths(view, moment.log))?.length !== 0) views.push(view)
    this.#views = views
    for (const byView of [this.problems, this.#uploaded])
      for (const view of byView.keys()) if (!views.includes(view)) byView.delete(view)
    this.running ??= this.#updateAll(moment).finally(() => (this.running = undefined))
  }

  /** Names the newest stored snapshots in `point`. If the log has passed one, lowers `base`, so that pruning keeps its entries. */
  addTo(point: RestorePoint, previous: RestorePoint | undefined): RestorePoint {
    const snapshots = new Map(previous?.snapshots)
    let { base } = point
    for (const view of new Set([...snapshots.keys(), ...this.#views])) {
      const uploaded = this.#uploaded.get(view)
      const reached = uploaded && uploaded.snapshot.position.index <= point.end.lastIndex ? uploaded : undefined
      const snapshot = reached?.snapshot ?? snapshots.get(view) ?? null
      snapshots.set(view, snapshot)
      if (!point.partial && snapshot && isCurrent(snapshot, point.firstIndex, point.base)) continue
      if (!point.partial && !this.#views.includes(view)) snapshots.delete(view)
      else if (snapshot) base = Math.min(base, Math.max(reached?.base ?? 0, previous?.base ?? 1))
    }
    return { ...point, base, snapshots: [...snapshots] }
  }

  async #updateAll(moment: Moment): Promise<void> {
    for (const view of this.#views) {
      try {
        await this.#update(view, moment)
        this.problems.delete(view)
      } catch (error) {
        // A file is missing if its view has saved twice since the listing.
        if (!isMissing(error)) this.problems.set(view, reasonOf(error))
      }
    }
  }

  async #update(view: string, { log, base, info }: Moment): Promise<void> {
    const epochs = log.epochs.slice(-MAX_EPOCHS)
    const last = this.#uploaded.get(view)
    for (const path of (await this.#recentPaths(view, log)) ?? []) {
      if (this.#corruptPaths.has(path)) continue
      const head = await peekMetadata(this.#fs, path).catch(error => (isMissing(error) ? Promise.reject(error) : null))
      const position = head && parsePosition(head.position)
      if (!position || !isInHistory(position, epochs)) continue
      const { revision, encoding, savedAt } = head
      // A restart may bring other code or a corrected state. After an erasure, a replay lacks entries.
      const erasures = erasuresOf(log)
      const context = JSON.stringify([revision, encoding, epochs.at(-1)!.id, erasures])
      if (last?.context === context && isCurrent(last.snapshot, log.firstIndex, base)) return

      const read = await readSnapshot(this.#fs, path)
      if ('metadata' in read) {
        const stored = await this.#store(encodeSnapshot(read.metadata, read.state), info)
        const snapshot = { ...stored, position, erasures, savedAt: Math.trunc(savedAt) }
        this.#uploaded.set(view, { snapshot, context, base })
        return
      }
      this.#corruptPaths.add(path)
    }
    throw new Error('no snapshot is readable and fits the log')
  }

  /** Newest first. There is none if the log has left the view behind. */
  async #recentPaths(view: string, { firstIndex }: FollowView): Promise<string[] | undefined> {
    const names = await this.#list(this.#directory + view)
    const recent = names?.filter(name => (parseSnapshotIndex(name) ?? -1) >= firstIndex - 1)
    return recent?.reverse().map(name => `${this.#directory}${view}/${name}`)
  }

  /** Resolves to undefined if the directory is unreadable. */
  async #list(path: string): Promise<string[] | undefined> {
    try {
      await assertNotLinked(this.#fs, path)
      return (await this.#fs.list(path)).toSorted()
    } catch (error) {
      return isMissing(error) || (error as NodeJS.ErrnoException).code === 'ENOTDIR' ? [] : undefined
    }
  }

  async #store(content: Buffer, info: ObjectInfo) {
    const { client, codec } = this.#archive
    const name = { sequence: info.last, id: randomBytes(8).toString('hex') }
    const hash = createHash('sha256')
    const parts: number[] = []
    for (let start = 0; start < content.length; start += this.#partBytes) {
      const part = content.subarray(start, start + this.#partBytes)
      await client.put(partName(name, parts.length), await codec.encode(info, { extents: [], points: [] }, part))
      hash.update(part)
      parts.push(part.length)
    }
    return { ...name, parts, sha256: hash.digest('hex') }
  }

  /** Makes the next upload replace the snapshots that the archive has lost. */
  async audit(): Promise<void> {
    for (const uploaded of this.#uploaded.values())
      if (!(await hasAllParts(this.#archive, uploaded.snapshot))) uploaded.context = 'lost'
  }
}

/** Whether the snapshot needs no entry and no upload that the log's own state does not need. */
function isCurrent({ position, sequence }: SnapshotRef, firstIndex: number, base: number): boolean {
  return position.index >= firstIndex - 1 && sequence >= base
}

/** Reads no state, and so verifies no checksum. snapshot-file.ts has the layout. */
async function peekMetadata(fs: FileSystem, path: string): Promise<SnapshotMetadata> {
  const head = await readFile(fs, path, 16 << 10)
  return JSON.parse(head.toString('utf8', 20, 20 + head.readUInt32LE(16)))
}
