import { ProcessWarnings } from '../../src/common/process-warnings.js'
import type { Logger } from '../../src/index.js'
import { ManualClock } from './manual-clock.js'

export interface Line extends Record<string, unknown> {
  level: keyof Logger
  message: string | undefined
}

/** A logger that records its calls. Any log on the real clock can report a slow fsync, so that is left out by default. */
export function fakeLogger({ withSlowSyncs = false } = {}): { logger: Logger; lines: Line[] } {
  const lines: Line[] = []
  const at = (level: keyof Logger) => (details: object, message?: string) => {
    if (withSlowSyncs || !message?.startsWith('slow ')) lines.push({ ...details, level, message })
  }
  return { logger: { debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') }, lines }
}

/** Like the default logger, but without the lines of earlier tests, which could turn a first warning into a repeat. */
export function freshDefaultLogger(): Logger {
  const warnings = new ProcessWarnings(new ManualClock())
  const at = (level: 'warn' | 'error') => (fields: object, message?: string) => warnings.print(level, fields, message)
  return { debug() {}, info() {}, warn: at('warn'), error: at('error') }
}
