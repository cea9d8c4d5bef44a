import { useEffect, useMemo, useReducer } from 'preact/hooks'
import { errorMessage, get } from '../api.js'
import type { EntryPage, EntryQuery } from '../types.js'

const MAX_MATCHES = 100_000

export interface Search {
  /** Ascending indexes. The table loads the visible entries separately. */
  matches: number[]
  /** The first index that has not been searched. */
  next: number
  /** Why the search is not continuing, if it is not. */
  stopped?: 'canceled' | 'failed' | 'limit reached'
  error?: string
  /** The first error from entries that could not be read. The search continues after them. */
  skipped?: string
}

/** Searches the entire log in short requests, then keeps up with new entries. */
export function useSearch(query: EntryQuery, lastIndex: number, generation: string) {
  const [, rerender] = useReducer<number, void>(count => count + 1, 0)
  const search = useMemo<Search | undefined>(
    () => (Object.values(query).some(Boolean) ? { matches: [], next: 0 } : undefined),
    [query.filter, query.search, query.key, generation],
  )
  const update = (changes: Partial<Search>) => {
    Object.assign(search!, changes)
    rerender()
  }
  const isRunning = search !== undefined && search.stopped === undefined && search.next <= lastIndex
  // Each response advances `next`, which triggers the following request.
  useEffect(() => {
    if (!isRunning) return
    const controller = new AbortController()
    get<EntryPage>('find', { ...query, from: search.next, limit: 500 }, controller.signal).then(
      ({ entries, next, error }) => {
        const matches = search.matches.concat(entries.map(({ index }) => index))
        const stopped = matches.length >= MAX_MATCHES ? 'limit reached' : search.stopped
        update({ matches, next, stopped, skipped: search.skipped ?? error })
      },
      error => controller.signal.aborted || update({ stopped: 'failed', error: errorMessage(error) }),
    )
    return () => controller.abort()
  }, [search, search?.next, isRunning])
  return {
    search,
    isRunning,
    cancel: () => update({ stopped: 'canceled' }),
    resume: () => update({ stopped: undefined, error: undefined }),
  }
}
