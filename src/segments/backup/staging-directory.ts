import { randomBytes } from 'node:crypto'
import { basename, dirname } from 'node:path'
import { WalError, type WalErrorCode } from '../../core/errors.js'
import { isMissing } from '../../file-system/errno.js'
import { readFully, writeFully } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'

import {
  CONSUMERS_NAME,
  LOCK_NAME,
  MANIFEST_NAME,
  NEW_MANIFEST_NAME,
  parseSegmentName,
  STAGING_NAME,
} from '../model/name.js'

/** What a draft is made for. `refusal`: the code of the error when something else stands in its place. */
export interface StagingPurpose {
  what: 'backup' | 'repair' | 'restore'
  refusal: WalErrorCode
}

/** Longer than any first line that is written. */
const NOTE_BYTES = 1024

/**
 * A log's directory that is being made. It stands under `<target>.tmp` and gets its name by one rename at the end, so what a crash leaves
 * under the target's name is whole or not there. A note inside says what it is a draft of: what an interrupted run left is known by
 * that note and cleared by the next one, and nothing is ever deleted for its name alone. A note that is left in a finished directory
 * says another name than the directory has, and goes with the first opening for write.
 */
export class StagingDirectory {
  readonly path: string
  readonly #fs: FileSystem
  readonly #target: string
  readonly #note: string
  readonly #purpose: StagingPurpose

  private constructor(fs: FileSystem, target: string, purpose: StagingPurpose) {
    this.path = `${target}.tmp`
    this.#fs = fs
    this.#target = target
    this.#purpose = purpose
    this.#note = `${firstLine(purpose, target)}\n${randomBytes(16).toString('hex')}\n`
  }

  /** Makes the directory, or clears what an interrupted run left. Throws, with nothing changed, where something else is in the way. */
  static async begin(fs: FileSystem, target: string, purpose: StagingPurpose): Promise<StagingDirectory> {
    const draft = new StagingDirectory(fs, target, purpose)
    const found = await fs.stat(draft.path)
    if (found === undefined) await fs.createDirectory(draft.path)
    else if (found.kind !== 'directory') throw draft.#inTheWay('it is no directory')
    else await draft.#clear()
    await draft.#writeNote()
    return draft
  }

  /** Makes the directory durable under its name. Throws, with the target not there, when somebody else has taken the draft over. */
  async publish(): Promise<void> {
    const fs = this.#fs
    await fs.syncDirectory(this.path)
    if (!(await this.#isOwn())) throw this.#inTheWay('another process has begun anew in it')
    await fs.rename(this.path, this.#target)
    await fs.syncDirectory(dirname(this.#target))
    await fs.unlink(`${this.#target}/${STAGING_NAME}`)
    await fs.syncDirectory(this.#target)
  }

  /** Leaves as little as possible of what came to nothing; what stays is cleared by the next run. Never throws. */
  async discard(): Promise<void> {
    const fs = this.#fs
    try {
      if (!(await this.#isOwn())) return
      const names = await fs.list(this.path)
      await this.#empty(names)
      if (names.includes(CONSUMERS_NAME)) await fs.removeDirectory?.(`${this.path}/${CONSUMERS_NAME}`)
      await fs.removeDirectory?.(this.path)
    } catch {
      // The reason of the failure is what the caller has to hear.
    }
  }

  async #clear(): Promise<void> {
    const names = await this.#fs.list(this.path)
    await this.#assertLeftOver(names)
    await this.#empty(names)
  }

  /** That every name in the directory was put there by a run for the same target. */
  async #assertLeftOver(names: readonly string[]): Promise<void> {
    const others = names.filter(name => name !== STAGING_NAME)
    // The note comes first and is synced: nothing else is there without it.
    if (others.length === 0) return
    const foreign = others.find(name => !isOurs(name))
    if (foreign !== undefined)
      throw this.#inTheWay(`it holds ${foreign}, which is nothing a ${this.#purpose.what} leaves`)
    const [line] = ((await this.#readNote()) ?? '').split('\n')
    if (line !== firstLine(this.#purpose, this.#target))
      throw this.#inTheWay(`it holds ${others[0]}, and nothing says that an unfinished ${this.#purpose.what} left it`)
    const isLinked = others.includes(CONSUMERS_NAME) && (await this.#kindOf(CONSUMERS_NAME)) !== 'directory'
    if (isLinked) throw this.#inTheWay(`its ${CONSUMERS_NAME} is no directory`)
  }

  async #kindOf(name: string): Promise<string | undefined> {
    return (await this.#fs.stat(`${this.path}/${name}`))?.kind
  }

  /** The note goes last: what is left if this is interrupted is still known. */
  async #empty(names: readonly string[]): Promise<void> {
    const fs = this.#fs
    const consumers = `${this.path}/${CONSUMERS_NAME}`
    for (const name of names) {
      if (name === STAGING_NAME) continue
      if (name !== CONSUMERS_NAME) await fs.unlink(`${this.path}/${name}`)
      else for (const checkpoint of await fs.list(consumers)) await fs.unlink(`${consumers}/${checkpoint}`)
    }
    await fs.syncDirectory(this.path)
    if (names.includes(STAGING_NAME)) await fs.unlink(`${this.path}/${STAGING_NAME}`)
  }

  async #writeNote(): Promise<void> {
    const file = await this.#fs.open(`${this.path}/${STAGING_NAME}`, 'create')
    try {
      await writeFully(file, Buffer.from(this.#note), 0)
      await file.sync()
    } finally {
      await file.close()
    }
    await this.#fs.syncDirectory(this.path)
  }

  async #isOwn(): Promise<boolean> {
    return (await this.#readNote()) === this.#note
  }

  async #readNote(): Promise<string | undefined> {
    try {
      const file = await this.#fs.open(`${this.path}/${STAGING_NAME}`, 'read')
      const bytes = Buffer.alloc(NOTE_BYTES)
      const length = await readFully(file, bytes, bytes.length, 0).finally(() => file.close())
      return bytes.toString('utf8', 0, length)
    } catch (error) {
      if (isMissing(error)) return undefined
      throw error
    }
  }

  #inTheWay(found: string): WalError {
    const { what, refusal } = this.#purpose
    const message = `${this.path} is in the way of the ${what} to ${this.#target}: ${found}. Move it away, or give another path.`
    return new WalError(refusal, message)
  }
}

function firstLine({ what }: StagingPurpose, target: string): string {
  return `walrus-wal: unfinished ${what} to ${basename(target)}`
}

/** A lock is left by whoever tried to open it. A mark is not ours: it says that somebody did, and may have written there. */
const OURS: readonly string[] = [MANIFEST_NAME, NEW_MANIFEST_NAME, CONSUMERS_NAME, LOCK_NAME]

function isOurs(name: string): boolean {
  return OURS.includes(name) || parseSegmentName(name) !== undefined
}
