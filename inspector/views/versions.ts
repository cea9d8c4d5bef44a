import { useEffect, useState } from 'preact/hooks'
import { get } from '../api.js'

interface Versions {
  key: string
  first: number
  last: number
  /** Whether the log still stores a deleted version. */
  hasEarlier: boolean
}

/** The versions of a key that are not deleted, reloaded when the log changes. Undefined while they are unknown. */
export function useVersions(
  key: string,
  lastIndex: number,
  generation: string,
  firstIndex: number,
): Versions | undefined {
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
  }, [key, lastIndex, generation, firstIndex])
  return versions?.key === key ? versions : undefined
}
