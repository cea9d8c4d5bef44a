import type { Entry } from '../core/types.js'
import { UsageError } from './run.js'

/** What `--filter` says, as a function. The expression is the user's own program: it may do whatever the user may. */
export function filterOf(expression: string | undefined): ((entry: Entry<unknown>) => boolean) | undefined {
  if (expression === undefined) return undefined
  const body = `'use strict'; return (${expression})`
  let evaluate: (...values: unknown[]) => unknown
  try {
    evaluate = new Function('entry', 'index', 'term', 'timestamp', 'data', body) as typeof evaluate
  } catch (error) {
    throw new UsageError(`--filter is no JavaScript expression: ${(error as Error).message}`)
  }
  return entry => Boolean(attempt(() => evaluate(entry, entry.index, entry.term, entry.timestamp, entry.data)))
}

/** An entry without the property that is looked into is not the one looked for. */
function attempt(evaluate: () => unknown): unknown {
  try {
    return evaluate()
  } catch (error) {
    if (error instanceof TypeError) return false
    throw new UsageError(`--filter: ${(error as Error).message}`)
  }
}
