import type { RunOptions } from '../../core/types/consumers.js'
import type { ConsumerReader } from '../state/reader.js'
import type { RunScope } from './run-scope.js'

/**
 * A property of the options of run(), with which `project()` says that a view has the position, and the checkpoint only
 * follows it. The symbol is registered, because the log may come from another copy of the package.
 */
export const FOLLOW_VIEW: unique symbol = Symbol.for('walrus-wal.followView')

/** Reads from wherever a view says that it is. */
export type ViewReader<T> = Pick<ConsumerReader<T>, 'next'>

/** Called once, before the run starts. The run then reads through the result. */
type ViewHook<T> = (scope: RunScope<T>) => ViewReader<T>

export function viewHookOf<T>(options: RunOptions<T>): ViewHook<T> | undefined {
  return (options as { [FOLLOW_VIEW]?: ViewHook<T> })[FOLLOW_VIEW]
}
