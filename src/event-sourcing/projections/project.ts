import { WalError } from '../../common/errors.js'
import type { Entry } from '../../common/types/entries.js'
import type { ReadableWal } from '../../common/types/log.js'
import { checkArgument, checkOptions, objectWith, rules } from '../../common/validate.js'
import { checkName } from '../../consumers/arguments.js'
import { keepView } from './keep-view.js'
import { type ProjectOptions, projectRules } from './project-options.js'
import type { View } from './view.js'

/**
 * Applies each entry of a log exactly once to a view: tables in a database with transactions. Several instances may run
 * at once. A view in SQLite uses `readModel()`, and not this function through an ORM, which can report a position that
 * is not committed.
 *
 * - Only the view says where to continue. Its position is read at the start, after `false`, after an error, and every
 *   3 s, because a server can lose commits. An empty view starts at entry 1, unless `from` is set.
 * - The checkpoint is stored about once a second, and at once if retention or `compact()` needs it.
 * - The first call of `apply` is a test: an empty chunk with a `previousPosition` that no view has. It must return false.
 * - An error of either function is retried without limit, with a backoff, and each retry is logged as an error.
 * - A chunk is halved after `apply` has failed for it five times in a row, or has exceeded `handlerTimeoutMs`. That ends
 *   at the one entry or atomic batch that `failedIndex` in `wal.consumers()` then names. Nothing is skipped. Once a
 *   chunk has failed and then passed, the chunks return to their full size. That error, as of a rate limit, then halves
 *   a chunk only at its 15th failure.
 * - Calls of `apply` never overlap, so one that exceeds `handlerTimeoutMs` must still settle. It gets only durable
 *   entries, and whole batches.
 * - `filter` also applies to deletions. The first one that it hides is logged as an error.
 * - A correction ends the run with `WAL_UNSUPPORTED` without `handlesCorrections`, or if `filter` accepts only one of it
 *   and the entry that it replaces.
 * - A read of the log that fails with `WAL_IO` is retried. So is a failed write of the checkpoint, and `health()` fails
 *   until one succeeds.
 *
 * To continue such a view in memory, read its rows and its position in one transaction with snapshot isolation.
 *
 * @param name The consumer whose checkpoint follows the view. It holds back retention until `deleteConsumer()`, and
 * serves `health()` and `wal.waitForProcessed()`. Until the view has started, that call answers from the checkpoint.
 * @returns Resolves when `signal` aborts, or the log is closed.
 * @throws `WAL_TRUNCATED` if the view is of another history (`lost: 'after'`) or needs entries that the log does not have
 * (`lost: 'before'`), `WAL_MISMATCH` if `apply` accepts the test or has ever stored its position,
 * `WAL_CONSUMER_ACTIVE` if `name` is running on this log
 * object, `WAL_INVALID_OPTION`, and a TypeError if `apply` returns no boolean or `readPosition` no position. It also
 * rejects if the log has failed or is corrupt, if `filter` throws, if an entry cannot be decoded, or if the last
 * checkpoint cannot be stored when it stops.
 * @example
 * ```ts
 * await project(wal, 'sold-1', { readPosition, apply, signal })
 * ```
 */
export async function project<T>(wal: ReadableWal<T>, name: string, options: ProjectOptions<T>): Promise<void> {
  checkArgument('project()', 'wal', wal, { ...objectWith('consumer'), must: 'be a log' })
  checkName('project()', name)
  checkOptions('project()', options, { ...projectRules(), handlesCorrections: rules.boolean })
  const { readPosition, apply, handlesCorrections = false, filter, ...others } = options
  const view: View<T> = {
    call: 'project()',
    hasUndo: handlesCorrections,
    readPosition: context => readPosition.call(options, context),
    apply(chunk, context) {
      const { firstIndex, lastIndex, position, previousPosition } = chunk
      const entries = chunk.map((_, i) => chunk.entryAt(i))
      return apply.call(options, Object.assign(entries, { firstIndex, lastIndex, position, previousPosition }), context)
    },
  }
  await keepView(consumerOptions => wal.consumer(name, consumerOptions), view, {
    ...others,
    filter: filter && forBoth(filter),
  })
}

/** `apply` gets a correction together with its record, so it could not take back only the one, or add only the other. */
function forBoth<T>(filter: (entry: Entry<T>) => boolean): (entry: Entry<T>) => boolean {
  return entry => {
    const isAccepted = filter(entry)
    const { index, replacesIndex } = entry
    if (replacesIndex === undefined || !filter(entry.replaces!) === !isAccepted) return isAccepted
    const message = `Entry ${index} replaces entry ${replacesIndex}, and the view's 'filter' accepts only one of them. Remove that option, and skip the same records where the view adds and subtracts them.`
    throw new WalError('WAL_UNSUPPORTED', message, { index })
  }
}
