import { createHash, randomBytes } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { isConsumerName } from '../../checkpoints/name.js'
import { MAX_EPOCHS } from '../../codec/metadata/manifest.js'
import type { Position } from '../../core/backend.js'
import { parsePosition } from '../../core/position.js'
import { isMissing, isOutOfDescriptors } from '../../file-system/errno.js'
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

/** The snapshot that the next complete point names. It is read at once, because its view deletes it two saves later. */
interface Choice {
  position: Position
  savedAt: number
  /** While this is unchanged, the snapshot and the entries after it give the same state as any later snapshot. */
  context: string
  content: Buffer | SnapshotRef
}

/** Uploads a view's snapshot only if the archived one no longer serves. See snapshots.ts. */
export class SnapshotUploader {
  /** The views for which the last complete point had no usable snapshot. */
  unprotected: string[] = []
  readonly #archive: Archive
  readonly #fs: FileSystem
  readonly #directory: string
  readonly #partBytes: number
  readonly #corruptPaths = new Set<string>()
  #choices = new Map<string, Choice | undefined>()
  #isSettled = true

  constructor(archive: Archive, fs: FileSystem, logDirectory: string, partBytes: number) {
    this.#archive = archive
    this.#fs = fs
    this.#directory = `${logDirectory}/${SNAPSHOTS_PREFIX}`
    this.#partBytes = partBytes
  }

  /** Chooses the snapshots for a point of `log`. Resolves to false if a save has overtaken it, so a later state is needed. */
  async choose(log: FollowView, base: number): Promise<boolean> {
    this.#isSettled = true
    const choices = new Map<string, Choice | undefined>()
    const views = (await this.#list(this.#directory.slice(0, -1))) ?? [...this.#choices.keys()]
    for (const view of views.filter(isConsumerName)) {
      const names = await this.#list(this.#directory + view)
      const recent = names?.filter(name => (parseSnapshotIndex(name) ?? -1) >= log.firstIndex - 1)
      // The log has left this view behind, so it cannot start here either.
      if (recent?.length === 0) continue
      const choice = await this.#chooseAmong(view, recent?.reverse() ?? [], log, base)
      if (choice !== undefined && choice.position.index > log.lastIndex) this.#isSettled = false
      choices.set(view, choice)
    }
    this.#choices = choices
    return this.#isSettled
  }

  async #chooseAmong(view: string, names: string[], log: FollowView, base: number): Promise<Choice | undefined> {
    const epochs = log.epochs.slice(-MAX_EPOCHS)
    const fits = (position: Position) => position.index >= log.firstIndex - 1 && isInHistory(position, epochs)
    const last = this.#choices.get(view)
    const kept = last && fits(last.position) && (Buffer.isBuffer(last.content) || last.content.sequence >= base)

    for (const path of names.map(name => `${this.#directory}${view}/${name}`)) {
      if (this.#corruptPaths.has(path)) continue
      try {
        const { revision, encoding, savedAt, ...metadata } = await peekMetadata(this.#fs, path)
        const position = parsePosition(metadata.position)!
        if (!fits(position)) continue
        // A restart may bring other code or a corrected state. After an erasure, a replay lacks entries.
        const context = JSON.stringify([revision, encoding, epochs.at(-1)!.id, erasuresOf(log)])
        if (kept && last.context === context) break

        const read = await readSnapshot(this.#fs, path)
        if ('metadata' in read)
          return { position, savedAt: Math.trunc(savedAt), context, content: encodeSnapshot(read.metadata, read.state) }
        this.#corruptPaths.add(path)
      } catch (error) {
        // A shortage of descriptors passes. Any other error could last, and must not keep entries from being shipped.
        if (isOutOfDescriptors(error)) throw error
        if (isMissing(error)) this.#isSettled = false
      }
    }
    return kept ? last : undefined
  }

  /** Resolves to undefined if the directory is unreadable. */
  async #list(path: string): Promise<string[] | undefined> {
    try {
      await assertNotLinked(this.#fs, path)
      return (await this.#fs.list(path)).toSorted()
    } catch (error) {
      if (isOutOfDescriptors(error)) throw error
      return isMissing(error) || (error as NodeJS.ErrnoException).code === 'ENOTDIR' ? [] : undefined
    }
  }

  /** Uploads what `point` needs, and resolves to its `snapshots`. A partial point keeps the start and snapshots of `previous`. */
  async upload(point: RestorePoint, previous: RestorePoint | undefined, claim: ObjectInfo) {
    const snapshots = new Map(previous?.snapshots)
    for (const view of this.#choices.keys()) if (!snapshots.has(view)) snapshots.set(view, null)
    if (point.partial) return [...snapshots]

    const unprotected: string[] = []
    for (const [view, archived] of snapshots) {
      const choice = this.#choices.get(view)
      if (choice !== undefined && choice.position.index <= point.end.lastIndex) {
        choice.content = await this.#store(choice, archived, point, claim)
        snapshots.set(view, choice.content)
      } else if (this.#choices.has(view)) unprotected.push(view)
      // The files may have been deleted by mistake, so the archived snapshot stays for as long as it fits.
      else if (!archived || archived.sequence < point.base || archived.position.index < point.firstIndex - 1)
        snapshots.delete(view)
    }
    this.unprotected = unprotected
    return [...snapshots]
  }

  async #store(
    { position, savedAt, content }: Choice,
    archived: SnapshotRef | null,
    { base, sequence }: RestorePoint,
    claim: ObjectInfo,
  ): Promise<SnapshotRef> {
    if (!Buffer.isBuffer(content)) return content
    // Otherwise a program that fails at every start would fill the archive with copies of one file.
    const isSameFile = archived?.savedAt === savedAt && isDeepStrictEqual(archived.position, position)
    if (isSameFile && archived.sequence >= base && (await hasAllParts(this.#archive, archived))) return archived

    const info = { ...claim, first: sequence, last: sequence }
    const { client, codec } = this.#archive
    const name = { sequence, id: randomBytes(8).toString('hex') }
    const hash = createHash('sha256')
    const parts: number[] = []
    for (let start = 0; start < content.length; start += this.#partBytes) {
      const part = content.subarray(start, start + this.#partBytes)
      await client.put(partName(name, parts.length), await codec.encode(info, { extents: [], points: [] }, part))
      hash.update(part)
      parts.push(part.length)
    }
    return { ...name, position, savedAt, parts, sha256: hash.digest('hex') }
  }

  /** Makes the next upload replace the snapshots that the archive has lost. */
  async audit(): Promise<void> {
    for (const choice of this.#choices.values())
      if (choice && !Buffer.isBuffer(choice.content) && !(await hasAllParts(this.#archive, choice.content)))
        choice.context = 'lost'
  }
}

/** Reads no state, and so verifies no checksum. snapshot-file.ts has the layout. */
async function peekMetadata(fs: FileSystem, path: string): Promise<SnapshotMetadata> {
  const head = await readFile(fs, path, 16 << 10)
  return JSON.parse(head.toString('utf8', 20, 20 + head.readUInt32LE(16)))
}
