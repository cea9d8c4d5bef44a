import { dirname } from 'node:path'
import { type MarkPrefix, markProgress, progressMarkEnd, unmark } from '../../checkpoints/marks.js'
import type { FileSystem, Identity } from '../../common/backend/file-system.js'
import { viewMarkName } from '../../common/hold-kind.js'
import type { Position } from '../../common/position.js'
import { asGuestOf } from '../../file-system/file-mode.js'
import { CONSUMERS_NAME, MANIFEST_NAME } from '../../segments/model/name.js'
import { systemClock } from '../../util/clock.js'
import { bestEffort, orUndefined, settled } from '../../util/promises.js'

const RENEWAL_CHECK_MS = 60_000

interface ProgressMarkConfig {
  fs: FileSystem
  logDirectory: string
  prefix: MarkPrefix
  name: string
  /** Runs after each write, which may have replaced the mark's file. */
  afterStore?: () => Promise<unknown>
}

/** A hold that a follower of files writes, and renews while its reader runs. See checkpoints/marks.ts. */
export class ProgressMark {
  readonly name: string
  readonly #config: ProgressMarkConfig
  readonly #directory: string
  #stored: { position: Position; replace: boolean; until: number } | undefined
  #queue: Promise<unknown> = Promise.resolve()
  #cancelRenewal: (() => void) | undefined

  constructor(config: ProgressMarkConfig) {
    this.name = config.name
    this.#config = config
    this.#directory = `${config.logDirectory}/${CONSUMERS_NAME}`
  }

  /** Without `replace`, the hold does not advance. The renewal repeats a write that has failed. */
  store(position: Position, { replace }: { replace: boolean }): Promise<void> {
    const { fs, logDirectory, prefix, name, afterStore } = this.#config
    const stored = { position, replace, until: 0 }
    const isFirst = !this.#stored?.until
    this.#stored = stored
    return this.inTurn(async () => {
      const guest = await asGuestOf(fs, `${logDirectory}/${MANIFEST_NAME}`)
      const now = systemClock.now()
      await markProgress(guest, this.#directory, { prefix, name, position, now, replace, isFirst })
      stored.until = progressMarkEnd(now)
      await afterStore?.()
    })
  }

  remove(): Promise<void> {
    const { fs, prefix, name } = this.#config
    this.#stored = undefined
    return this.inTurn(() => unmark(fs, this.#directory, prefix, name))
  }

  /** One write at a time, so that a renewal never brings back the mark that a move is replacing. */
  inTurn(write: () => Promise<void>): Promise<void> {
    const written = this.#queue.then(write)
    this.#queue = settled(written)
    return written
  }

  /** The renewal has a timer of its own, because neither an idle log nor a long rebuild may end the hold. */
  setRunning(isRunning: boolean): void {
    this.#cancelRenewal?.()
    this.#cancelRenewal = isRunning ? systemClock.setTimer(() => this.#renew(), RENEWAL_CHECK_MS) : undefined
  }

  #renew(): void {
    const stored = this.#stored
    if (stored !== undefined && stored.until < progressMarkEnd(systemClock.now()))
      void bestEffort(this.store(stored.position, stored))
    this.setRunning(true)
  }
}

/** The names of the hold of a reader that keeps its position at a path. */
export interface Home {
  readonly name: string
  /** The name that 0.5.0 gives it, whose volume includes the enclosing mounts of the same device. */
  readonly deviceName: string
  readonly path: string
}

/**
 * Containers mount different volumes at one path, so the name includes the top directory of the volume. The identity of
 * `directory` itself would not do: whoever deletes that to rebuild a view would leave a hold behind.
 */
export async function findHome(fs: FileSystem, reader: string, directory: string): Promise<Home> {
  const path = await realPath(fs, directory)
  const ancestors = await ancestorsOnDevice(fs, path)
  const nameAt = (top: Identity | undefined) => viewMarkName(reader, `${top?.device}:${top?.inode}:${path}`)
  const topOfDevice = [...ancestors.values()].at(-1)
  const topOfMount = ancestors.get(fs.mountPoint?.(path) ?? '') ?? topOfDevice
  return { name: nameAt(topOfMount), deviceName: nameAt(topOfDevice), path }
}

/** Each release of a program may reach the directory through another link. */
export async function realPath(fs: FileSystem, path: string): Promise<string> {
  return (await fs.realPath?.(path)) ?? path
}

/** By path, from `path` upwards. It stops at one that Node's permission model denies. */
async function ancestorsOnDevice(fs: FileSystem, path: string): Promise<Map<string, Identity>> {
  const ancestors = new Map<string, Identity>()
  for (let next = path; !ancestors.has(next); next = dirname(next)) {
    const [found] = (await orUndefined(fs.identify?.([next]))) ?? []
    if (found === undefined || found.device !== (ancestors.get(path) ?? found).device) break
    ancestors.set(next, found)
  }
  return ancestors
}
