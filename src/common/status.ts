/*
 * What code may ask about the life cycle of a log. `status` merges two independent facts, whether the log has failed and
 * whether it is being closed, and shows only one of them. So never compare it with 'failed': read `failure`, which stays.
 *
 * Every kind of log is 'closing' from the call of close() until it has released everything, even if it fails before or
 * during that time. docs/internals/architecture.md shows what each state does to a call.
 */
import type { WalBase } from './types/log.js'

export type LogStatus = WalBase<unknown>['status']

/** Whether the log has neither failed nor begun to close. */
export function isWorking({ status }: { readonly status: LogStatus }): boolean {
  return status === 'open' || status === 'paused'
}

/** Also true once the log is closed. It may have failed first. */
export function isClosing({ status }: { readonly status: LogStatus }): boolean {
  return status === 'closing' || status === 'closed'
}

/**
 * Whether close() has made its last commit and closed the storage. Code that close() itself waits for, such as a consumer,
 * must end at this point. The status of a file writer becomes 'closed' only after that code has ended.
 */
export function isFinished(log: { readonly status: LogStatus; readonly isStorageClosed?: boolean }): boolean {
  return log.isStorageClosed ?? log.status === 'closed'
}
