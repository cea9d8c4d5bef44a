import { jsonOutputOf } from '../codec/encodings/encoding.js'
import { defaultLogger } from '../core/logger.js'
import type { Encoding } from '../core/types/entries.js'
import type { Logger } from '../core/types/opening.js'
import { nextTick } from '../util/timers.js'

/** Sends the warning about a schema's conversions to a log's logger. An encoding can outlive its log, so it keeps only the name. */
export function reportConversionsTo(encoding: Encoding<never, unknown>, logger: Logger | undefined, log: string): void {
  const output = jsonOutputOf(encoding)
  if (output === undefined) return
  // A logger may append to this log, which must not happen in the middle of an admission.
  output.warn = (fields, message) => nextTick(() => (logger ?? defaultLogger).warn({ log, ...fields }, message))
}
