import type { RunOptions } from '../core/types.js'

/** A property of the options of run(). The symbol is registered, because the log may come from another copy of the package. */
export const RUN_HOOKS: unique symbol = Symbol.for('walrus-wal.runHooks')

/** What `forwardToHttp()` tells a run beyond its public options. */
export interface RunHooks {
  /** For how many milliseconds the error of a call forbids every other call of the run, if it does. */
  readonly pauseAfter?: ((error: unknown) => number | undefined) | undefined
}

export function hooksOf<T>(options: RunOptions<T>): RunHooks {
  return (options as { [RUN_HOOKS]?: RunHooks })[RUN_HOOKS] ?? {}
}
