import type { Finding } from '../core/types/reports.js'

export function needsRepair({ kind, offset }: Finding): boolean {
  // A finding about the manifest has an offset if it concerns only one slot.
  return kind === 'manifest' ? offset === undefined : !['torn', 'gap', 'checkpoint', 'snapshot'].includes(kind)
}
