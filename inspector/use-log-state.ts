import { useEffect, useRef, useState } from 'preact/hooks'
import { errorMessage, get } from './api.js'
import type { Sample, State } from './types.js'

const POLL_MS = 1000
const TIMEOUT_MS = 15_000
const MAX_SAMPLES = 900

export interface LogState {
  state: State | undefined
  samples: Sample[]
  error: string | undefined
}

/** Polls the server while the tab is visible. */
export function useLogState(): LogState {
  const samples = useRef<Sample[]>([])
  const [logState, setLogState] = useState<LogState>({ state: undefined, samples: [], error: undefined })
  useEffect(() => {
    let isPolling = false
    const poll = async () => {
      if (isPolling || document.hidden) return
      isPolling = true
      try {
        const since = samples.current.at(-1)?.t ?? 0
        const state = await get<State>('state', { since }, AbortSignal.timeout(TIMEOUT_MS))
        samples.current = [...samples.current, ...state.samples].slice(-MAX_SAMPLES)
        setLogState({ state, samples: samples.current, error: undefined })
      } catch (error) {
        setLogState(previous => ({ ...previous, error: errorMessage(error) }))
      }
      isPolling = false
    }
    const timer = setInterval(poll, POLL_MS)
    void poll()
    return () => clearInterval(timer)
  }, [])
  return logState
}
