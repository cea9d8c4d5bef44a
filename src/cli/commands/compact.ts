import { HOLD_RULES, viewsOfHolds } from '../../common/hold-kind.js'
import { viewAdviceForFiles } from '../../common/view-advice.js'
import { openWriter } from '../support/open.js'
import { wholeNumber } from '../support/parse.js'
import { note } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, UsageError } from '../support/run.js'
import { countText, plural } from '../support/text.js'

interface Options {
  upTo?: string
  compress?: boolean
  forceUnlock?: boolean
}

export async function run([directory]: [string], options: Options, context: Context): Promise<void> {
  const upTo = wholeNumber('--up-to', options.upTo)
  const wal = await openWriter(directory, options.forceUnlock)
  const holds = wal.consumers()
  const { erasedEntries, rewrittenSegments, compactedIndex, heldBy } = await withProgress(
    'compacting',
    context,
    onProgress => wal.compact({ upTo, compress: options.compress, signal: context.signal, onProgress }),
  ).finally(() => wal.close())
  const erased = `${plural(erasedEntries, 'entry', 'entries')} in ${plural(rewrittenSegments, 'segment')}`
  note(`erased ${erased}; deletions through index ${countText(compactedIndex)} are applied`)
  if (options.compress) note('all sealed segments are compressed')
  if (heldBy.length === 0) return

  const forViews = holds.flatMap(({ name, holdKind }) => {
    const { label, step } = HOLD_RULES[holdKind ?? 'view']
    if (!heldBy.includes(label(name))) return []
    return holdKind ? step(name) : viewsOfHolds([name]).map(viewAdviceForFiles)
  })
  // --up-to would lower the totals of a view without an error.
  const advice =
    forViews.length > 0
      ? forViews.join(' ')
      : `Let it catch up, or delete it if it is obsolete. To erase entries that it will then never receive, pass --up-to ${wal.lastIndex}.`
  throw new UsageError(`later deletions are held by ${heldBy.join(' and ')}. ${advice}`)
}
