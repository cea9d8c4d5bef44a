import type { Loss } from '../core/position.js'
import type { Entry, RunOptions } from '../core/types.js'
import type { RetryScope } from './attempts.js'
import type { HandlerCaller } from './handler-caller.js'
import type { ConsumerReader, ReadContext } from './reader.js'
import type { RetryState } from './retry-state.js'

/** What sequential and concurrent delivery use of their run. */
export interface RunScope<T> extends RetryScope<T> {
  readonly options: RunOptions<T>
  readonly reader: ConsumerReader<T>
  readonly caller: HandlerCaller<T>
  readonly filter: ((entry: Entry<T>) => boolean) | undefined
  /** Returns an entry that shares no mutable state with `stored`. */
  readonly decode: (stored: Entry<Buffer>) => Entry<T>
  /** Passes deleted entries to `onLost`. Resolves to false if the report was abandoned. */
  readonly reportLost: (lost: Loss, context: ReadContext, keyRetry?: RetryState) => Promise<boolean>
}

/** The entries of an index range that passed the filters, as they are stored. */
export interface Part {
  stored: Entry<Buffer>[]
  firstIndex: number
  lastIndex: number
}

export interface DecodedPart<T> extends Part {
  /** In the order of `stored`. */
  entries: Entry<T>[]
}
