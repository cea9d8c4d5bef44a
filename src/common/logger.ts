import { setImmediate } from '../util/timers.js'
import { ProcessWarnings } from './process-warnings.js'
import type { Logger } from './types/opening.js'

const warnings = /* @__PURE__ */ new ProcessWarnings()

/**
 * Used if the application passes no logger. The levels `warn` and `error` become process warnings, so a line that a
 * healthy program can cause needs a lower level.
 */
export const defaultLogger: Logger = {
  debug() {},
  info() {},
  warn: (fields, message) => warnings.print('warn', fields, message),
  error: (fields, message) => warnings.print('error', fields, message),
}

/** Rethrows logger exceptions asynchronously so that they cannot interrupt a commit. */
export function resolveLogger(logger: Logger | undefined): Logger {
  if (logger === undefined || logger === defaultLogger) return defaultLogger
  const wrap = (level: keyof Logger) => (fields: object, message?: string) => {
    try {
      logger[level](fields, message)
    } catch (error) {
      setImmediate(() => {
        throw error
      })
    }
  }
  return { debug: wrap('debug'), info: wrap('info'), warn: wrap('warn'), error: wrap('error') }
}
