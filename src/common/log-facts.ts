/*
 * Facts about how a log has been used, which other programs must respect. They are bits of one number, so that backups,
 * archives and repairs carry all of them alike. A fact is never cleared: a script that opens the log with fewer options
 * than its service must not remove the service's protection.
 */
import { invalidOption } from './validate.js'

/** A writer has opened the log with a schema, which `walrus-wal append` cannot apply. */
export const HAS_SCHEMA = 1
/** aggregates() has used the log. It needs the whole history of each key, so nothing may delete a live entry. */
export const IS_EVENT_STORE = 2
/** A writer has opened the log with `retention`. It could not do so again if aggregates() made the log an event store. */
export const HAS_RETENTION = 4

export function hasFact({ facts = 0 }: { readonly facts?: number | undefined }, fact: number): boolean {
  return (facts & fact) === fact
}

/** Called before a log opens with `retention`, which would begin to delete before aggregates() could refuse it. */
export function assertAllowsRetention(name: string, stored: { readonly facts?: number | undefined }): void {
  if (!hasFact(stored, IS_EVENT_STORE)) return
  throw invalidOption(
    `${name} is an event store of aggregates(), which needs the whole history of each key, so it cannot have 'retention'. Nothing was deleted. Remove the option, and keep entries that may expire in a second log. Only if no program loads its keys any more, use copyWal() to move it into a new log that has retention`,
  )
}
