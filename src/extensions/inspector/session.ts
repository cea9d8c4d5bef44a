import { CompressedSizes } from './compressed-sizes.js'
import type { InspectorOptions } from './options.js'
import { Sampler } from './sampler.js'
import { SavedStates } from './saved-states.js'
import type { InspectedLog } from './source.js'
import type { StateConfig } from './state.js'
import type { UnreadableConfig, UnreadableLog } from './unreadable.js'
import { Verification } from './verification.js'

/** What the inspector has learned about one log. None of it applies to a log that replaces it. */
export type Session = StateConfig | UnreadableConfig

export function isReadable(session: Session): session is StateConfig {
  return 'reader' in session.log
}

export function startSession(log: InspectedLog | UnreadableLog, options: InspectorOptions): Session {
  if (!('reader' in log)) {
    const verification = new Verification(log.verify, () => 0)
    // The findings are all that the page can show of such a log.
    verification.start()
    return { log, verification }
  }
  const { reader } = log
  const savedStates = new SavedStates(log)
  return {
    log,
    options,
    sampler: new Sampler(log, savedStates),
    verification: new Verification(
      verifyOptions => reader.verify(verifyOptions),
      () => reader.committedIndex,
    ),
    compressedSizes: new CompressedSizes(),
    savedStates,
  }
}

export function endSession(session: Session): void {
  session.verification.stop()
  if (isReadable(session)) session.sampler.close()
}
