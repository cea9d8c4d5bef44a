import { formatCount } from '../format.js'
import type { State } from '../types.js'

/** Why the log is unhealthy. A consumer keeps its error until it runs again, also after a seek has skipped the entry. */
export function currentReasons({ reasons, consumers = [], full }: State): string[] {
  return reasons.map(reason => {
    const skipped = consumers.find(
      ({ name, step }) => step === 'passed' && reason.startsWith(`Consumer ${name} has stopped:`),
    )
    // Overview links to the holds of a full log.
    if (skipped === undefined) return reason.replace(full?.advice ?? '', '')
    const next = formatCount(skipped.checkpointIndex + 1)
    return `Consumer ${skipped.name} is not running. A seek has skipped the entry that failed, so its next run resumes at entry ${next}.`
  })
}
