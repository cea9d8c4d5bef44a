import { HOLD_RULES, holdKind, viewsOfHolds } from '../../common/hold-kind.js'
import { viewAdviceForFiles } from '../../common/view-advice.js'
import { trimWal } from '../../extensions/admin/trim.js'
import { SNAPSHOTS_NAME } from '../../segments/model/name.js'
import { bytesText } from '../../util/byte-size.js'
import { byteCount, wholeNumber } from '../support/parse.js'
import { note } from '../support/print.js'
import { UsageError } from '../support/run.js'
import { countText, plural } from '../support/text.js'

interface Options {
  forceUnlock?: boolean
  before?: string
  keepBytes?: string
  force?: boolean
  dryRun?: boolean
}

export async function run([directory]: [string], options: Options): Promise<void> {
  const { force, forceUnlock, dryRun } = options
  const before = wholeNumber('--before', options.before)
  const keepBytes = byteCount('--keep-bytes', options.keepBytes)
  if ((before === undefined) === (keepBytes === undefined))
    throw new UsageError('pass exactly one of --before <index> and --keep-bytes <bytes>')
  const { firstIndex, removedSegments, freedBytes, consumers } = await trimWal(directory, {
    before,
    keepBytes,
    force,
    forceUnlock,
    dryRun,
  })
  const segments = `${plural(removedSegments, 'segment')} (${bytesText(freedBytes)})`
  note(`${dryRun ? 'dry run: would delete' : 'deleted'} ${segments}; first index ${countText(firstIndex)}`)
  const views = viewsOfHolds(consumers)
  const stores = consumers.filter(name => name.startsWith(`${SNAPSHOTS_NAME}/`))
  const others = consumers.filter(name => holdKind(name) !== 'view' && !stores.includes(name))
  for (const view of views) note(viewAdviceForFiles(view))
  for (const folder of stores) note(HOLD_RULES['snapshot-store'].step(folder))
  if (others.length > 0)
    note(
      `Unprocessed entries are retained for: ${others.join(', ')}. Let those readers catch up, or take a backup, before you delete the entries with --force.`,
    )
  if (consumers.length === 0 && firstIndex < (before ?? 0)) note('The newest segment is never trimmed.')
}
