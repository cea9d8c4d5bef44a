import { closingOnError, TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'
import { CLOCK_NAME } from '../segments/model/name.js'

/** The time of day moved by this much, and nothing says how much of it was lived. */
export interface ClockStep {
  /** Segments of a lower id were sealed before it. */
  beforeId: number
  /** Milliseconds; negative: the time of day was set back. */
  ms: number
  /** Of a time in which the log was closed, how much no agreement of the clocks can make certain any more; all of one while it was open. */
  never: number
  /** Openings there had been by then. */
  opening: number
  /** The time of day behind it, in milliseconds since the Unix epoch. */
  wall: number
}

/** What a log that goes by ages remembers of the time of day from one opening to the next. */
export interface ClockState {
  /** The time of day when this was written, in milliseconds since the Unix epoch. */
  wall: number
  openings: number
  /** Oldest first. */
  steps: ClockStep[]
}

const MAGIC = 'WALRUSCL'
const NUMBERS = ['beforeId', 'ms', 'never', 'opening', 'wall'] as const

/**
 * Keeps that note in the file `clock`: JSON in a slot of a two-slot file. Never synced and never evidence; without it time in which the
 * log was closed counts later, not sooner. One call at a time.
 */
export class ClockStateFile {
  readonly #fs: FileSystem
  readonly #path: string
  #file: TwoSlotFile | undefined

  constructor(fs: FileSystem, directory: string) {
    this.#fs = fs
    this.#path = `${directory}/${CLOCK_NAME}`
  }

  /** The note that is there; undefined for none that can be read. */
  async read(): Promise<ClockState | undefined> {
    const found = await TwoSlotFile.read(this.#fs, this.#path, MAGIC)
    return found.kind === 'ok' ? decode(Buffer.from(found.payload)) : undefined
  }

  async write(note: ClockState): Promise<void> {
    const payload = Buffer.from(JSON.stringify(note))
    if (this.#file !== undefined) return this.#file.write(payload, { sync: false })
    this.#file = await this.#open(payload)
  }

  async close(): Promise<void> {
    const file = this.#file
    this.#file = undefined
    await file?.close()
  }

  async #open(payload: Buffer): Promise<TwoSlotFile> {
    const opened = await TwoSlotFile.openOwn(this.#fs, this.#path, MAGIC)
    if (opened.kind === 'ok') {
      await closingOnError(opened.file, opened.file.write(payload, { sync: false }))
      return opened.file
    }
    // One that is damaged, or of a later version, holds nothing that cannot be missed.
    if (opened.kind !== 'missing') await this.#fs.unlink(this.#path)
    return TwoSlotFile.create(this.#fs, this.#path, MAGIC, payload, { sync: false })
  }
}

function decode(payload: Buffer): ClockState | undefined {
  try {
    const note = JSON.parse(payload.toString('utf8')) as ClockState
    const isNote = [note.wall, note.openings, ...note.steps.flatMap(step => NUMBERS.map(name => step[name]))]
    return isNote.every(Number.isFinite) ? note : undefined
  } catch {
    // A checksum that is good over nonsense is somebody else's file; it says nothing.
    return undefined
  }
}
