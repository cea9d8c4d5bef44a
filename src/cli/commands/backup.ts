import { viewLabel } from '../../segments/snapshots/snapshot-folder.js'
import { bytesText } from '../../util/byte-size.js'
import { note } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, Exit } from '../support/run.js'
import type { CopyReport, StoredLog } from '../support/stored-log.js'

export async function run([log, to]: [StoredLog, string], _options: object, context: Context): Promise<void> {
  const { signal } = context
  reportCopy(to, await withProgress('copying', context, onProgress => log.backup(to, { signal, onProgress })))
}

/** Also for `walrus-wal restore` from a backup. */
export function reportCopy(
  to: string,
  { firstIndex, lastIndex, bytes, warnings, lostViews }: CopyReport,
  { isRestore = false } = {},
): void {
  // Print the range, not a count: a repaired log can have gaps.
  note(`${to}: ${lastIndex < firstIndex ? 'no entries' : `entries ${firstIndex} to ${lastIndex}`}, ${bytesText(bytes)}`)
  if (isRestore)
    note(`The first append starts a new epoch. Readers positioned after entry ${lastIndex} get WAL_TRUNCATED.`)
  for (const warning of warnings) note(`Warning: the log was copied, but ${warning}`)
  if (lostViews.length === 0) return
  note(`The copy lacks the state of ${lostViews.map(viewLabel).join(' and ')}. Keep your earlier backups.`)
  throw new Exit(3)
}
