import type { StoredEntry } from '../../common/entry.js'
import type { RunOptions } from '../../common/types/consumers.js'
import type { Entry } from '../../common/types/entries.js'
import type { ConsumerReader } from '../state/reader.js'
import type { ConsumerState } from '../state/state.js'
import type { ErrorPolicy } from './error-policy.js'
import type { HandlerCaller } from './handler-caller.js'
import type { RunControl } from './run-control.js'

/** What sequential and concurrent delivery use of their run. */
export interface RunScope<T> {
  readonly state: ConsumerState<T>
  readonly control: RunControl<T>
  readonly policy: ErrorPolicy<T>
  readonly options: RunOptions<T>
  readonly reader: ConsumerReader<T>
  readonly caller: HandlerCaller<T>
  readonly filter: ((entry: Entry<T>) => boolean) | undefined
  /** Returns an entry that shares no mutable state with `stored`. */
  readonly decode: (stored: StoredEntry) => Entry<T>
}

/** The entries of an index range that passed the filters. */
export interface Part<T = unknown> {
  stored: StoredEntry[]
  /** The decoded entries, if known. They serve only one call, because the handler may change them. */
  entries?: Entry<T>[] | undefined
  firstIndex: number
  lastIndex: number
}
