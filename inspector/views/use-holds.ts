import { useEffect, useState } from 'preact/hooks'
import type { HoldReport } from '../../src/engine/hold-advice.js'
import { keepsLogFull, withReader } from '../../src/extensions/admin/held-space.js'
import { errorMessage, get } from '../api.js'
import type { Consumer, State } from '../types.js'

/** Reading the holds can verify whole snapshots, so it is too slow for every poll. */
const REFRESH_MS = 10_000

/** `holds` is undefined while they load, and for a follower on JetStream. `answer` changes with each response. */
export function useHolds(state: State) {
  const { generation, firstIndex, writer, consumers = [] } = state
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
  }, [generation, writer?.state, writer?.pid, isRunning || firstIndex, readers, reloads])
  return {
    answer: result,
    error: result.error,
    holds: result.holds?.map(hold => withRoutineStep(withReader(asView(hold, consumers), consumers), state)),
    reload,
  }
}

export function isBlocking(hold: HoldReport, { full, segments }: State): boolean {
  return full !== undefined && keepsLogFull(hold, segments?.[0], full.cause)
}

/** Nobody knows whether the program of a saved state runs, so it needs no help until the log is full or reports it. */
function withRoutineStep(hold: HoldReport, state: State): HoldReport {
  const reader = state.consumers?.find(({ name }) => name === hold.name)
  const isRoutine =
    reader?.holdKind !== undefined && reader.state !== 'stopped' && reader.saveState !== 'no usable snapshot'
  if (!isRoutine || isBlocking(hold, state) || state.reasons.some(reason => reason.includes(hold.label))) return hold
  return { ...hold, step: 'It releases entries each time it saves.' }
}

/** The files have only the listed name of a reader that has stored nothing. Its running service knows if it is a view. */
function asView(hold: HoldReport, consumers: readonly Consumer[]): HoldReport {
  const view = consumers.find(({ view }) => view === hold.name)
  if (view === undefined || consumers.some(({ name }) => name === hold.name)) return hold
  return { ...hold, name: view.name, kind: 'view', label: `view '${hold.name}'` }
}
