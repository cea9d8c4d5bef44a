import type { RunScope } from '../consumers/delivery/run-scope.js'
import { FOLLOW_VIEW } from '../consumers/delivery/view-hook.js'
import type { WalConsumer } from '../core/types.js'
import { checkArgument, checkOptions, objectWith } from '../core/validate.js'
import { type ProjectOptions, projectRules } from './project-options.js'
import { ViewRun } from './view-run.js'

/**
 * Applies each entry exactly once to a view in any database that has transactions. Several instances may run at once.
 *
 * - Only the view says where to continue, so the consumer's checkpoint, `from` and `seek()` have no effect. An empty view
 *   starts with the first entry that the log ever had. The position is read at the start, after `false`, after an error,
 *   and every 3 s, because a server can lose commits.
 * - An error of either function is logged and retried without limit. If the position can be read but `apply` fails, the
 *   chunk is halved, down to the one entry or atomic batch that `failedIndex` then names. Nothing is skipped.
 * - Calls of `apply` never overlap, so one that exceeds `handlerTimeoutMs` must still settle. It gets only durable
 *   entries, and whole batches.
 * - The consumer's filters also apply to deletions. The first one that they hide is logged as an error.
 * - The checkpoint follows what the view has confirmed, and serves retention, `health()` and `waitForProcessed()`.
 *
 * @returns Resolves when `signal` aborts, or the consumer is drained or closed.
 * @throws `WAL_TRUNCATED` if the view is of another history (`lost: 'after'`) or needs deleted entries (`lost: 'before'`),
 * a TypeError if `apply` returns no boolean or `readPosition` no position, `WAL_INVALID_OPTION`, and the errors with
 * which `run()` reports a failure of the log, of a filter or of decoding.
 * @example
 * ```ts
 * await project(wal.consumer('sold-1'), { readPosition, apply, signal })
 * ```
 */
export async function project<T>(consumer: WalConsumer<T>, options: ProjectOptions<T>): Promise<void> {
  checkArgument('project()', 'consumer', consumer, objectWith('run'))
  checkOptions('project()', options, projectRules())
  const { readPosition, apply, ...limits } = options

  let view: ViewRun<T>
  const runOptions = {
    ...limits,
    wholeBatches: true,
    onError: (error: unknown) => view.onError(error),
    [FOLLOW_VIEW](scope: RunScope<T>) {
      view = new ViewRun(scope, options)
      return view
    },
  }
  return consumer.run((entries, context) => view.handle(entries, context), runOptions)
}
