import type { LogBackend, ReadableLog } from '../../common/backend/log.js'
import { hasFact, IS_EVENT_STORE } from '../../common/log-facts.js'

/** The copy of an event store is one too, unless it was opened with retention, which is how a log stops being one. */
export async function copyEventStoreFact(from: ReadableLog<unknown>, to: LogBackend<unknown, never>): Promise<void> {
  const isMissing = hasFact(from, IS_EVENT_STORE) && !hasFact(to, IS_EVENT_STORE)
  if (isMissing && !to.hasRetention) await to.writer.recordFacts(IS_EVENT_STORE)
}
