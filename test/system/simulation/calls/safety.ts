// Compares the log with what the callers were told. member.ts checks the starts of functions.
import type { Entry } from '../../../../src/index.js'
import type { Run } from '../run.js'
import type { Event, History } from './history.js'
import { TRIGGER_KEY } from './member.js'

const MAY_BE_STORED = ['ok', 'WAL_OUTCOME_UNKNOWN', 'WAL_FAILED']

export function checkSafety({ calls }: History, entries: readonly Entry<Event>[], run: Run): void {
  const stored = new Set<number>()
  for (const { key, version, index, data } of entries) {
    if (key === TRIGGER_KEY) continue
    if (data.seen !== version! - 1) run.alarm('safety:stale-command', `entry ${index}`)
    if (data.id !== 0 && stored.has(data.id)) run.alarm('safety:stored-twice', `call ${data.id}`)
    stored.add(data.id)
  }

  for (const { id, outcome = 'WAL_OUTCOME_UNKNOWN', isNotRun, startedAt } of calls) {
    if (outcome === 'ok' && !stored.has(id)) run.alarm('safety:lost-call', `call ${id}`)
    if (!MAY_BE_STORED.includes(outcome) && stored.has(id)) run.alarm(`safety:stored-after-${outcome}`, `call ${id}`)
    if (isNotRun && startedAt !== undefined) run.alarm('safety:refused-call-ran', `call ${id}`)
  }
}
