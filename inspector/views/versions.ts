import { useEffect, useState } from 'preact/hooks'
import { get } from '../api.js'

interface Versions {
  key: string
  first: number
  last: number
  /** Of the log. The versions of the entries before it were removed by retention, and not by a deletion. */
  firstIndex: number
}

/** The versions of a key that are not deleted, reloaded when the log changes. Undefined while they are unknown. */
export function useVersions(key: string | undefined, lastIndex: number): Versions | undefined {
  const [versions, setVersions] = useState<Versions>()
  useEffect(() => {
    if (!key) return
    const controller = new AbortController()
    get<Versions>('versions', { key }, controller.signal).then(
      setVersions,
      // Entries remain readable without the key index, and a key search reports its errors.
      () => controller.signal.aborted || setVersions(undefined),
    )
    return () => controller.abort()
  }, [key, lastIndex])
  return versions?.key === key ? versions : undefined
}
