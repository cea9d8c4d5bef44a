import type { WriterReport } from '../../codec/metadata/health-block.js'
import { internalsOf } from '../../core/internals.js'
import type { Problem, WriterInfo } from '../../core/types/reports.js'
import { readWatermark } from '../../segments/catalog/load.js'
import { bytesText } from '../../util/byte-size.js'
import { FULL_BELOW_BYTES } from '../admin/outside-health.js'
import type { InspectedLog } from './source.js'

/** Why a log takes no writes, or took none when its service stopped. */
export interface FullLog {
  cause: 'disk' | 'limit'
  isStopped: boolean
  message: string
}

interface Facts {
  writer: WriterInfo
  report: WriterReport | undefined
  problems: readonly Problem[]
  freeBytes: number | undefined
}

/** Tells whether a log is full, also when no service runs. */
export class Fullness {
  readonly #log: InspectedLog
  /**
   * The first and last index at which the log was found to have stopped while full. A change of a consumer opens the log,
   * which erases that record but frees nothing. So it applies until entries are deleted or appended.
   */
  #fullRange: string | undefined

  constructor(log: InspectedLog) {
    this.#log = log
  }

  async check({ writer: { state }, report, problems, freeBytes }: Facts): Promise<FullLog | undefined> {
    const { fs, reader } = this.#log
    const isDiskFull = freeBytes !== undefined && freeBytes < FULL_BELOW_BYTES
    const problem = problems.find(({ kind }) => kind === 'disk-full' || kind === 'max-bytes')
    if (state === 'paused') {
      const isDisk = problem === undefined ? isDiskFull : problem.kind === 'disk-full'
      const detail = problem?.message ?? 'Writes wait until old entries can be deleted.'
      return { cause: isDisk && fs ? 'disk' : 'limit', isStopped: false, message: `The log is full. ${detail}` }
    }
    if (state === 'open' || state === 'failed') return undefined

    const isStopped = state !== 'unknown'
    if (isDiskFull)
      return { cause: 'disk', isStopped, message: `The disk is full. It has only ${bytesText(freeBytes)} free.` }
    if (!isStopped) return undefined
    const range = `${reader.firstIndex}-${reader.committedIndex}`
    const wasPaused = report?.status === 'paused' || (state === 'crashed' && (await this.#diedPaused()))
    if (wasPaused) this.#fullRange = range
    if (this.#fullRange !== range) return undefined
    const message =
      'The log was full when its service stopped (WAL_NO_SPACE). The disk has room now. Unless space was freed since, the log had reached retention.maxBytes.'
    return { cause: 'limit', isStopped, message }
  }

  /** A process that is killed writes no last report, but the watermark gets the status within milliseconds. */
  async #diedPaused(): Promise<boolean> {
    const { fs, reader } = this.#log
    const watermark = fs && (await readWatermark(fs, reader.directory, internalsOf(reader)!.history.logId))
    return watermark?.writer?.status === 'paused'
  }
}
