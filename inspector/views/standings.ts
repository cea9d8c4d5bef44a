import { useMemo, useRef, useState } from 'preact/hooks'
import { errorMessage, get } from '../api.js'
import type { Standing } from '../types.js'

const CACHED_STANDINGS = 500
const RETRY_MS = 1000

export type Standings = ReturnType<typeof useStandings>

/**
 * Knows which entries have been replaced or deleted. Any append can change that, so unlike a row, an answer is asked for
 * again when the log has grown. One request runs at a time.
 */
export function useStandings(generation: string, lastIndex: number) {
  const cache = useMemo(() => new Map<number, Standing & { asOf: number }>(), [generation])
  const isLoading = useRef(false)
  const [{ error }, setResult] = useState<{ error?: string }>({})
  const load = async (indexes: number[]) => {
    const outdated = indexes.filter(index => cache.get(index)?.asOf !== lastIndex)
    if (isLoading.current || outdated.length === 0) return
    isLoading.current = true
    let failure: string | undefined
    try {
      for (const standing of await get<Standing[]>('standings', { indexes: outdated.join() }))
        cache.set(standing.index, { ...standing, asOf: lastIndex })
      for (const index of cache.keys())
        if (cache.size > CACHED_STANDINGS && !indexes.includes(index)) cache.delete(index)
    } catch (cause) {
      failure = `Cannot tell whether these entries were replaced or deleted. ${errorMessage(cause)}`
      await new Promise(resolve => setTimeout(resolve, RETRY_MS))
    }
    isLoading.current = false
    setResult({ error: failure })
  }
  return { cache, load, error }
}

export function isObsolete(standing: Standing | undefined): boolean {
  return standing?.replacedBy !== undefined || standing?.isDeleted === true
}
