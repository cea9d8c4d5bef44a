import { randomBytes } from 'node:crypto'
import { WalError } from '../core/errors.js'
import { TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'
import { readCatalog } from '../segments/catalog/load.js'
import { HEADER_CACHE_NAME, MANIFEST_NAME, STANDBY_NAME, WATERMARK_NAME } from '../segments/model/name.js'
import type { Have } from './plan.js'

const STATE_MAGIC = 'WALRUSSB'

/** What is being done to the files of a standby that takes more than one step. */
type Phase =
  | { kind: 'following' }
  /** The old log makes room: it is put aside under this name, or removed where there is none. */
  | { kind: 'clearing'; aside?: string }
  /** The new base takes its place. */
  | { kind: 'installing' }

interface State {
  /** 32 hex digits. */
  id: string
  /** 'writer': its own writer has appended to it, and nobody knows yet whether that is part of the log that it is to follow. */
  role: Have['role']
  phase: Phase
}

/**
 * Says that a directory is a standby's, and where it was when it was left: `standby/state`. A new base is received in `standby/base`
 * while the old log stays where it is, and takes its place in steps, each of which is known to have begun before it begins.
 */
export class StandbyState {
  readonly #fs: FileSystem
  readonly #directory: string
  readonly #file: TwoSlotFile
  #state: State

  private constructor(fs: FileSystem, directory: string, file: TwoSlotFile, state: State) {
    this.#fs = fs
    this.#directory = directory
    this.#file = file
    this.#state = state
  }

  /** Opens the state of a directory, or makes it; what was begun there is finished. */
  static async open(fs: FileSystem, directory: string): Promise<StandbyState> {
    const own = `${directory}/${STANDBY_NAME}`
    if ((await fs.stat(own)) === undefined) {
      await fs.createDirectory(own)
      await fs.syncDirectory(directory)
    }
    const path = `${own}/state`
    const opened = await TwoSlotFile.open(fs, path, STATE_MAGIC)
    const found = opened.kind === 'ok' ? stateOf(opened.payload) : undefined
    if (opened.kind === 'ok' && found !== undefined) {
      const state = new StandbyState(fs, directory, opened.file, found)
      await state.#finish()
      return state
    }
    if (opened.kind !== 'missing') throw unreadable(path)
    const role = (await readCatalog(fs, directory)).hasManifest ? 'writer' : 'standby'
    const fresh: State = { id: randomBytes(16).toString('hex'), role, phase: { kind: 'following' } }
    const file = await TwoSlotFile.publish(fs, path, STATE_MAGIC, encode(fresh))
    await fs.syncDirectory(own)
    return new StandbyState(fs, directory, file, fresh)
  }

  get id(): string {
    return this.#state.id
  }

  get role(): Have['role'] {
    return this.#state.role
  }

  /** What is in the directory is part of the log that it follows. */
  async isStandby(): Promise<void> {
    if (this.#state.role === 'standby') return
    this.#state = { ...this.#state, role: 'standby' }
    await this.#file.write(encode(this.#state), { sync: true })
  }

  /** Where a new base is received. */
  get base(): string {
    return `${this.#directory}/${STANDBY_NAME}/base`
  }

  /** An empty directory for a new base. */
  async beginBase(): Promise<string> {
    if ((await this.#fs.stat(this.base)) !== undefined) await this.#empty(this.base)
    else await this.#fs.createDirectory(this.base)
    await this.#fs.syncDirectory(`${this.#directory}/${STANDBY_NAME}`)
    return this.base
  }

  /** Puts the base in the place of the log. Resolves with where the old log is from now on. */
  async installBase({ setAside }: { setAside: boolean }): Promise<string | undefined> {
    const aside = setAside ? await this.#freeName() : undefined
    await this.#note({ kind: 'clearing', ...(aside !== undefined && { aside }) })
    await this.#finish()
    return aside === undefined ? undefined : `${this.#directory}/${STANDBY_NAME}/${aside}`
  }

  async #freeName(): Promise<string> {
    const names = new Set(await this.#fs.list(`${this.#directory}/${STANDBY_NAME}`))
    let number = 1
    while (names.has(`aside-${number}`)) number++
    return `aside-${number}`
  }

  /** Does what is left to do of what was begun. */
  async #finish(): Promise<void> {
    const { phase } = this.#state
    if (phase.kind === 'clearing') {
      await this.#clear(phase.aside)
      await this.#note({ kind: 'installing' })
    }
    if (this.#state.phase.kind === 'installing') {
      await this.#move(this.base, this.#directory)
      this.#state = { ...this.#state, role: 'standby' }
      await this.#note({ kind: 'following' })
    }
  }

  async #clear(aside: string | undefined): Promise<void> {
    const fs = this.#fs
    if (aside === undefined) return this.#empty(this.#directory)
    const to = `${this.#directory}/${STANDBY_NAME}/${aside}`
    if ((await fs.stat(to)) === undefined) await fs.createDirectory(to)
    await fs.syncDirectory(`${this.#directory}/${STANDBY_NAME}`)
    await this.#move(this.#directory, to)
  }

  /** The manifest comes last: as long as it is not there, nothing is. */
  async #move(from: string, to: string): Promise<void> {
    const names = await logNames(this.#fs, from)
    for (const name of names) await this.#fs.rename(`${from}/${name}`, `${to}/${name}`)
    await this.#fs.syncDirectory(to)
    await this.#fs.syncDirectory(from)
  }

  async #empty(directory: string): Promise<void> {
    const names = await logNames(this.#fs, directory)
    for (const name of names.reverse()) await this.#fs.unlink(`${directory}/${name}`)
    await this.#fs.syncDirectory(directory)
  }

  async #note(phase: Phase): Promise<void> {
    this.#state = { ...this.#state, phase }
    await this.#file.write(encode(this.#state), { sync: true })
  }

  /** The directory is a writer's from now on. */
  async remove(): Promise<void> {
    await this.close()
    await this.#fs.unlink(`${this.#directory}/${STANDBY_NAME}/state`)
    await this.#fs.syncDirectory(`${this.#directory}/${STANDBY_NAME}`)
  }

  close(): Promise<void> {
    return this.#file.close()
  }
}

/** The files that make up a log, the manifest last. */
async function logNames(fs: FileSystem, directory: string): Promise<string[]> {
  const {
    segments,
    indexes,
    temporary,
    hasInventory,
    hasWatermark: hasMark,
    hasManifest,
  } = await readCatalog(fs, directory)
  const names = [...segments.map(({ name }) => name), ...indexes]
  for (const name of temporary) if ((await fs.stat(`${directory}/${name}`))?.kind === 'file') names.push(name)
  if (hasInventory) names.push(HEADER_CACHE_NAME)
  if (hasMark) names.push(WATERMARK_NAME)
  if (hasManifest) names.push(MANIFEST_NAME)
  return names
}

function encode(state: State): Buffer {
  return Buffer.from(JSON.stringify(state))
}

function stateOf(payload: Uint8Array): State | undefined {
  try {
    const { id, role, phase } = JSON.parse(Buffer.from(payload).toString('utf8')) as State
    return typeof id === 'string' && typeof phase?.kind === 'string' ? { id, role, phase } : undefined
  } catch {
    return undefined
  }
}

function unreadable(path: string): WalError {
  const message = `${path} is damaged, so nobody knows whether this directory was a standby's. Move the directory away, and start the standby anew.`
  return new WalError('WAL_CORRUPT', message, { kind: 'manifest' })
}
