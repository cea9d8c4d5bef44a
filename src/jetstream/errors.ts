import { reasonOf, WalError } from '../core/errors.js'

/** An error that JetStream has answered with. `code` is its own: docs of NATS call it err_code. */
export class EngineError extends Error {
  readonly code: number

  constructor({ err_code = 0, description = 'an error without words' }: { err_code?: number; description?: string }) {
    super(`${description} (${err_code})`)
    this.name = 'EngineError'
    this.code = err_code
  }
}

export const STREAM_NOT_FOUND = 10059
export const STREAM_EXISTS = 10058
export const NO_MESSAGE = 10037
export const WRONG_LAST_SEQUENCE = 10071
/** Of a key. */
export const WRONG_LAST_SEQUENCE_CONSTANT = 10164
/** The stream, the account or the server has no room: 10077 is `max_bytes`. */
const NO_ROOM = new Set([10077, 10047, 10028, 10122])
/** Settings that the engine does not take: of the replicas above all. */
const REFUSED_SETTINGS = new Set([10052, 10074, 10005])

export function codeOf(error: unknown): number {
  return error instanceof EngineError ? error.code : 0
}

export function isNoRoom(error: unknown): boolean {
  return NO_ROOM.has(codeOf(error))
}

export function isRefusedSetting(error: unknown): boolean {
  return REFUSED_SETTINGS.has(codeOf(error))
}

/** Errors of the client are told by their names: the caller may have another copy of it. What has happened may lie deep in `cause`. */
function isNamed(error: unknown, ...names: string[]): boolean {
  for (let one = error as Error | undefined; one !== undefined && one !== null; one = one.cause as Error | undefined)
    if (names.includes(one.name)) return true
  return false
}

/** Nobody listens where it was asked. The class is NoRespondersError, the name is not. */
export function isUnheard(error: unknown): boolean {
  return isNamed(error, 'NoResponders', 'NoRespondersError')
}

function isPermission(error: unknown): boolean {
  return isNamed(error, 'PermissionViolationError')
}

/** Trying again will not help: the rights of the connection's user, or the connection is gone for good. */
export function isFinal(error: unknown): boolean {
  return isPermission(error) || isNamed(error, 'ClosedConnectionError', 'DrainingConnectionError')
}

/** What the caller of a log hears of an error of the engine or of the connection. */
export function engineFailure(name: string, doing: string, cause: unknown): WalError {
  if (cause instanceof WalError) return cause
  if (codeOf(cause) === STREAM_NOT_FOUND) return streamGone(name, cause)
  const reason = reasonOf(cause)
  const rights = isPermission(cause)
    ? ' The user of the connection lacks the right; docs/guides/jetstream.md lists those that are needed.'
    : ''
  return new WalError('WAL_IO', `${reason} while ${doing} in ${name}.${rights}`, { cause })
}

export function streamGone(name: string, cause: unknown): WalError {
  const message = `There is no stream for the log in ${name}: it was never made, or was deleted. Restore it from a copy with copyWal(), or begin a new log.`
  return new WalError('WAL_NOT_FOUND', message, { cause })
}

export function noRoom(name: string, heldEntries: number, cause: unknown): WalError {
  const message = `There is no space for ${name}; ${heldEntries} entries wait in memory. Raise max_bytes of the stream, or truncateBefore(); then call resume().`
  // As a disk says it, so that whoever looks for that finds it.
  const space = Object.assign(new Error('ENOSPC: no space left in the stream', { cause }), { code: 'ENOSPC' })
  return new WalError('WAL_NO_SPACE', message, { cause: space })
}

export function fencedOff(name: string, seq: number): WalError {
  const message = `Another writer has taken over ${name}: message ${seq} of its stream is not ours. What this writer had not committed is not in the log. Open it again to take it over.`
  return new WalError('WAL_FAILED', message, { fenced: true })
}

export function outcomeUnknown(name: string, details: { index: number; timeoutMs: number; cause: unknown }): WalError {
  const { index, timeoutMs, cause } = details
  const reason = reasonOf(cause)
  const message = `${name} gave no answer for ${timeoutMs} ms (${reason}). Whether entries from ${index} on are stored is unknown: open the log again and look at lastIndex.`
  return new WalError('WAL_OUTCOME_UNKNOWN', message, { index, cause })
}
