/* Explains why a call of process() has ended. */
import type { ReadableLog } from '../../core/backend.js'
import { reasonOf, WalError } from '../../core/errors.js'
import type { EntryMetadata } from '../../core/types/entries.js'

export function failedAt({ index, key }: EntryMetadata, cause: unknown): Error {
  const message = `The step failed at entry ${index}: ${reasonOf(cause)}`
  return Object.assign(new Error(message, { cause }), { index, key })
}

/** The output has refused the results of a transaction, which were emitted up to this entry. */
export function refusedAt({ index, key }: EntryMetadata, cause: WalError): WalError {
  const message = `The output has refused the results of entry ${index}: ${reasonOf(cause)}.`
  return new WalError(cause.code, message, { cause, index, ...(key !== undefined && { key }) })
}

export function movedByOthers(name: string, index: number, nextIndex: number): WalError {
  const message = `Consumer '${name}' was moved to entry ${index}, but its state store needs entry ${nextIndex}. Call process() again to continue there.`
  return new WalError('WAL_MISMATCH', message)
}

export function startNotStored(name: string, from: number, cause: unknown): WalError {
  const message = `process() has ended before the start of '${name}' was stored. Pass from: ${from} again at the next start.`
  return new WalError(cause instanceof WalError ? cause.code : 'WAL_CLOSED', message, { cause })
}

/** Names the store's next index, which nothing else shows. The consumer's checkpoint can be behind it. */
export function explainLoss(name: string, log: ReadableLog<unknown>, next: number, cause: WalError): WalError {
  const { lost, index, firstIndex, lastIndex } = cause
  const remedy = 'Check the path, restore the logs from one backup, or recompute the state in new logs.'
  const problem =
    lost === 'before'
      ? `needs entry ${next}, but ${log.name} now starts at ${log.firstIndex}. ${remedy} To go on without the removed entries, use a new name with from: ${log.firstIndex}`
      : `has read up to entry ${next - 1}, but ${log.name} has another history. ${remedy} Only if it is a copy or a salvage that has kept that entry, use a new name with from: ${next}`
  const message = `'${name}' of the state store ${problem}, and delete the old consumer.`
  return new WalError('WAL_TRUNCATED', message, { cause, lost, index, firstIndex, lastIndex })
}
