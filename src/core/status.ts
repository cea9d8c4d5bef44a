/*
 * What code may ask about the life cycle of a log. `status` merges two independent facts, whether the log has failed and
 * whether it is being closed, and shows only one of them. So never compare it with 'failed': read `failure`, which stays.
 *
 *     open <-> paused       Working. A paused log waits for space.
 *       |-> failed          A writer keeps this status during close(). A follower goes on to 'closing'.
 *       `-> closing -> closed
 */
import type { LogStatus } from './backend.js'

/** Whether the log has neither failed nor begun to close. */
export function isWorking({ status }: { readonly status: LogStatus }): boolean {
  return status === 'open' || status === 'paused'
}

/** Also true once the log is closed. It may have failed first. */
export function isClosing({ status }: { readonly status: LogStatus }): boolean {
  return status === 'closing' || status === 'closed'
}
