import { WalError } from '../core/errors.js'
import type { Finding, VerifyOptions, VerifyReport } from '../core/types.js'
import type { ControlState } from './control.js'
import { FrameRun } from './frame-run.js'
import type { Frames } from './frames.js'

/** The log that is verified. */
interface VerifiedLog {
  readonly firstIndex: number
  readonly committedIndex: number
  readonly control: ControlState
  readonly frames: Frames
}

/** Reads and checks every frame of a log, by whatever replica answers; one that is damaged in a replica and whole in another is healed. */
export async function verifyStream(
  log: VerifiedLog,
  { signal, onProgress }: VerifyOptions,
  monotonic: () => number,
): Promise<VerifyReport> {
  const startedAt = monotonic()
  const { firstIndex, committedIndex } = log
  const run = new FrameRun(log)
  const findings: Finding[] = []
  const read = { entries: 0, bytes: 0 }
  for (let index = firstIndex; index <= committedIndex; ) {
    signal?.throwIfAborted()
    try {
      const frame = await run.holding(index)
      const last = Math.min(frame.lastIndex, committedIndex)
      read.entries += last - index + 1
      read.bytes += frame.length
      index = last + 1
    } catch (error) {
      if (!(error instanceof WalError) || error.code !== 'WAL_CORRUPT') throw error
      const { firstIndex = index, lastIndex = index, message } = error
      findings.push({ kind: 'missing', firstIndex, lastIndex, message })
      index = Math.max(index, lastIndex) + 1
    }
    onProgress?.({ done: index - firstIndex, total: committedIndex - firstIndex + 1, unit: 'entries' })
  }
  const durationMs = monotonic() - startedAt
  return { ok: findings.length === 0, ...read, segments: [], findings, throughPageCache: true, durationMs }
}
