import type { LogSupport } from './backend.js'
import { WalError } from './errors.js'

/** A log that can do all that a log can. */
export const SUPPORTS_ALL: LogSupport = Object.freeze({
  getSync: true,
  appendSync: true,
  rotate: true,
  truncateBefore: true,
  truncateAfter: true,
  reset: true,
  backup: true,
  verify: true,
  segments: true,
  sync: true,
  waitForDurable: true,
})

/** Throws WAL_UNSUPPORTED, naming the call, where this kind of log cannot do what was asked. */
export function assertSupports(log: { name: string; supports: LogSupport }, call: keyof LogSupport): void {
  if (!log.supports[call]) throw unsupported(log, call)
}

export function unsupported(
  { name }: { name: string },
  call: keyof LogSupport,
  reason = 'Nothing was done.',
): WalError {
  return new WalError('WAL_UNSUPPORTED', `The log in ${name} is of a kind that has no ${call}(). ${reason}`)
}
