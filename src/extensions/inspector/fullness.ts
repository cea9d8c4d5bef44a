import type { Problem, WriterInfo } from '../../common/types/reports.js'
import { splitAdvice } from '../../engine/hold-advice.js'

/** Why a log takes no writes, or would take none if its service started. */
export interface FullLog {
  cause: 'disk' | 'limit'
  message: string
  /** The writer's sentences on the holds, or nothing. The page prefers its table, which has a step for each. */
  advice: string
}

/** A writer that only waits for a reader that advances reports no problem, but its log is full too. */
export function fullLog({ state }: WriterInfo, problems: readonly Problem[], hasFiles: boolean): FullLog | undefined {
  const problem = problems.find(({ kind }) => kind === 'disk-full' || kind === 'max-bytes')
  if (problem === undefined && state !== 'paused') return undefined
  return {
    cause: problem?.kind === 'disk-full' && hasFiles ? 'disk' : 'limit',
    ...splitAdvice(`The log is full. ${problem?.message ?? 'Writes wait until old entries can be deleted.'}`),
  }
}
