import type { ConsumerOptions, EntryMetadata, RunOptions } from '../../core/types.js'
import type { ConsumerReader } from '../state/reader.js'
import type { ConsumerState } from '../state/state.js'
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

export type Filters<T> = Pick<ConsumerOptions<T>, 'filter' | 'filterMetadata'>

/** A view keeps the data of a key whose deletion a filter hides. Returns the same filters, which log that once. */
export function reportHiddenDeletions<T>(state: ConsumerState<T>, { filter, filterMetadata }: Filters<T>): Filters<T> {
  let isReported = false

  function refuse({ index, firstVersion }: EntryMetadata): false {
    if (firstVersion === undefined || isReported) return false
    isReported = true
    const error = 'To erase deleted keys from the view, the filter must accept every entry with a firstVersion.'
    state.warn({ index, error }, 'a filter has hidden a deletion from project()', 'error')
    return false
  }

  return {
    filter: filter && (entry => filter(entry) || refuse(entry)),
    filterMetadata: filterMetadata && (entry => filterMetadata(entry) || refuse(entry)),
  }
}
