// Judges the findings of a verification, for the CLI and the inspector.

import { basename } from 'node:path'
import { COPIES_ADVICE, CORRUPTION_RUNBOOK, KEEP_ADVICE, MOVE_BACK } from '../../common/corruption.js'
import { holdKind } from '../../common/hold-kind.js'
import type { Finding } from '../../common/types/reports.js'
import { VIEW_RECOVERY } from '../../common/view-advice.js'
import { shellWord } from '../../util/printable.js'

const JETSTREAM = 'walrus-wal/docs/reference/jetstream.md'

export function needsRepair({ kind, offset }: Finding): boolean {
  // A finding about the manifest has an offset if it concerns only one slot.
  return kind === 'manifest' ? offset === undefined : !['torn', 'gap', 'checkpoint', 'snapshot'].includes(kind)
}

/** What the findings mean, and the next step. `directory` is undefined for a log in JetStream. */
export function verdict(findings: readonly Finding[], directory: string | undefined): string {
  const has = (kind: Finding['kind']) => findings.some(finding => finding.kind === kind)
  if (findings.some(needsRepair) && directory === undefined)
    return `corrupt. One server may be damaged, and the others intact. Before you restore a backup, follow ${JETSTREAM}#a-damaged-server`
  if (has('snapshot') && directory === undefined)
    return `the entries are intact, but a view may be lost. Do not delete its snapshots. See ${JETSTREAM}#recovering-a-view`
  const ifMoved = has('missing') ? `${MOVE_BACK} ` : ''
  if (findings.some(needsRepair))
    return `corrupt. ${ifMoved}${COPIES_ADVICE} Otherwise, run "walrus-wal repair ${shellWord(directory!)} --dry-run" to see what can be recovered. ${KEEP_ADVICE} See ${CORRUPTION_RUNBOOK}`
  if (findings.some(({ kind, segment }) => kind === 'checkpoint' && holdKind(basename(segment!)) === 'consumer'))
    return 'a checkpoint is unusable, and the log needs no repair. Choose where its consumer resumes with "walrus-wal consumers seek". A seek to "start" repeats entries, but skips none.'
  if (has('snapshot'))
    return `the log needs no repair, but a view may. Do not delete its snapshots. See ${VIEW_RECOVERY}`
  if (has('manifest') || has('checkpoint'))
    return 'the log needs no repair. Restart the service, which writes the damaged file again.'
  if (has('torn')) return 'ends in a torn write, which the next open discards'
  return has('gap') ? 'intact, except for gaps from an earlier repair' : 'intact'
}
