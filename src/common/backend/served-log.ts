/** What commands, consumers, statistics and metrics know about the calls of an owner. */
export interface ServedLog {
  readonly waitLimit: CommandWaitLimit
  /** See `WalStats`. */
  refusedCalls: number
  /** Called after each increase of `refusedCalls`. */
  readonly refusalListeners: Set<() => void>
}

export interface CommandWaitLimit {
  /** How long a command may wait for busy keys. */
  readonly limitMs: number
  /** The clock that measures these waits, in milliseconds. */
  now(): number
}
