import type { Entry, RunOptions } from '../core/types.js'
import type { RetryScope } from './attempts.js'
import type { HandlerCaller } from './handler-caller.js'
import type { ConsumerReader } from './reader.js'

/** What sequential and concurrent delivery use of their run. */
export interface RunScope<T> extends RetryScope<T> {
  readonly options: RunOptions<T>
  readonly reader: ConsumerReader<T>
  readonly caller: HandlerCaller<T>
  readonly filter: ((entry: Entry<T>) => boolean) | undefined
  /** Returns an entry that shares no mutable state with `stored`. */
  readonly decode: (stored: Entry<Buffer>) => Entry<T>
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
