import type { FileSystem } from '../../common/backend/file-system.js'
import { TwoSlotFile } from '../../file-system/two-slot-file.js'
import { CLOCK_NAME } from '../../segments/model/name.js'
import { closingOnError } from '../../util/promises.js'

/** A change of the wall clock that the monotonic clock did not confirm: a clock adjustment or downtime. */
export interface ClockStep {
  /** Segments with a lower id were sealed before the step. */
  beforeId: number
  /** Negative if the clock was set back. */
  ms: number
  /** The part of `ms` that will never count toward segment age. Equal to `ms` for a step while the log was open. */
  excludedMs: number
  /** Value of `openCount` when the step was detected. */
  openCount: number
  /** Wall clock after the step, in Unix milliseconds. */
  wall: number
}

/** The state that SegmentAgeTracker persists across restarts. */
export interface ClockState {
  /** Wall clock when the state was saved, in Unix milliseconds. */
  wall: number
  openCount: number
  /** Oldest first. */
  steps: ClockStep[]
}

const MAGIC = 'WALRUSCL'
const NUMBERS = ['beforeId', 'ms', 'excludedMs', 'openCount', 'wall'] as const

/**
 * Stores the clock state as JSON in the two-slot file `clock`. It is never fsynced, because losing it only delays
 * age-based deletion. After power loss an older state can come back, which `SegmentAgeTracker` must allow for. Calls must not
 * overlap.
 */
export class ClockStateFile {
  readonly #fs: FileSystem
  readonly #path: string
  #file: TwoSlotFile | undefined

  constructor(fs: FileSystem, directory: string) {
    this.#fs = fs
    this.#path = `${directory}/${CLOCK_NAME}`
  }

  /** Returns undefined if the file is missing or invalid. */
  async read(): Promise<ClockState | undefined> {
    const found = await TwoSlotFile.read(this.#fs, this.#path, MAGIC)
    return found.kind === 'ok' ? decode(Buffer.from(found.payload)) : undefined
  }

  async write(state: ClockState): Promise<void> {
    const payload = Buffer.from(JSON.stringify(state))
    if (this.#file !== undefined) return this.#file.write(payload, { sync: false })
    this.#file = await this.#open(payload)
  }

  async close(): Promise<void> {
    const file = this.#file
    this.#file = undefined
    await file?.close()
  }

  async #open(payload: Buffer): Promise<TwoSlotFile> {
    const opened = await TwoSlotFile.openUnshared(this.#fs, this.#path, MAGIC)
    if (opened.kind === 'ok') {
      await closingOnError(opened.file, opened.file.write(payload, { sync: false }))
      return opened.file
    }
    // The state is expendable, so replace a file that is corrupt or has a newer version.
    if (opened.kind !== 'missing') await this.#fs.unlink(this.#path)
    return TwoSlotFile.create(this.#fs, this.#path, MAGIC, payload, { sync: false })
  }
}

function decode(payload: Buffer): ClockState | undefined {
  try {
    const state = JSON.parse(payload.toString('utf8')) as ClockState
    const numbers = [state.wall, state.openCount, ...state.steps.flatMap(step => NUMBERS.map(name => step[name]))]
    return numbers.every(Number.isFinite) ? state : undefined
  } catch {
    // Valid checksum, but not a clock state.
    return undefined
  }
}
