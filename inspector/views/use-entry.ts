import { useEffect, useState } from 'preact/hooks'
import { errorMessage, get } from '../api.js'
import type { EntryReport } from '../types.js'

const RETRY_MS = 1000
/** The previous entry stays for this long, so that the details do not flicker on a fast link. */
const LINGER_MS = 150

interface LoadedEntry {
  entry?: EntryReport
  error?: string
  isErased?: boolean
}

/** The result is empty while the entry loads, and without an index. */
export function useEntry(index: number | undefined): LoadedEntry {
  const [result, setResult] = useState<LoadedEntry>({})
  useEffect(() => {
    if (index === undefined) return setResult({})
    const controller = new AbortController()
    let timer = setTimeout(() => setResult({}), LINGER_MS)
    const show = (loaded: LoadedEntry) => {
      clearTimeout(timer)
      setResult(loaded)
    }
    const load = () =>
      get<EntryReport>('entry', { index }, controller.signal).then(
        entry => show({ entry }),
        cause => {
          if (controller.signal.aborted) return
          show(cause.code === 'WAL_ERASED' ? { isErased: true } : { error: errorMessage(cause) })
          // The entry may still arrive, and the network may return. An error without a code is not from the log.
          if (cause.code === undefined || cause.code === 'WAL_INDEX_OUT_OF_RANGE') timer = setTimeout(load, RETRY_MS)
        },
      )
    void load()
    return () => {
      controller.abort()
      clearTimeout(timer)
    }
  }, [index])
  return result
}
