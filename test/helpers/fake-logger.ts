import type { Logger } from '../../src/index.js'

export interface Line extends Record<string, unknown> {
  level: keyof Logger
  message: string | undefined
}

/** A logger that records its calls. */
export function fakeLogger(): { logger: Logger; lines: Line[] } {
  const lines: Line[] = []
  const at = (level: keyof Logger) => (details: object, message?: string) => {
    lines.push({ ...details, level, message })
  }
  return { logger: { debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') }, lines }
}
