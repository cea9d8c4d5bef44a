import { useEffect, useState } from 'preact/hooks'
import type { HoldReport } from '../../src/engine/hold-advice.js'
import { withReader } from '../../src/extensions/admin/held-space.js'
import { errorMessage, get } from '../api.js'
import type { State } from '../types.js'

/** Reading the holds can verify whole snapshots, so it is too slow for every poll. */
const REFRESH_MS = 10_000

/** `holds` is undefined while they load, and for a follower on JetStream. */
export function useHolds({ generation, firstIndex, writer, consumers = [] }: State) {
  const [result, setResult] = useState<{ holds?: HoldReport[]; error?: string }>({})
  const [reloads, setReloads] = useState(0)
  const reload = () => setReloads(count => count + 1)
  const isRunning = writer?.state === 'open'
  const readers = consumers.map(({ name, checkpointIndex }) => (isRunning ? name : `${name} ${checkpointIndex}`)).join()
  useEffect(() => {
    const controller = new AbortController()
    let timer: ReturnType<typeof setTimeout> | undefined
    get<typeof result>('holds', {}, controller.signal)
      .then(setResult, cause => controller.signal.aborted || setResult({ error: errorMessage(cause) }))
      .finally(() => {
        if (!controller.signal.aborted) timer = setTimeout(reload, REFRESH_MS)
      })
    return () => {
      controller.abort()
      clearTimeout(timer)
    }
  }, [generation, isRunning || firstIndex, readers, reloads])
  return { error: result.error, holds: result.holds?.map(hold => withReader(hold, consumers)), reload }
}
