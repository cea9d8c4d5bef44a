/* Converts between a stored checkpoint and the errors and status that are reported for its consumer. */

import type { StoredFailure } from '../common/backend/checkpoint-store.js'
import { describeError, isError, WalError } from '../common/errors.js'
import type { ViewFailure } from '../common/internals.js'
import { ifCopied, type Position } from '../common/position.js'
import type { ConsumerInfo } from '../common/types/consumers.js'

/** `index` is given if the consumer is about to resume from that checkpoint. */
export function foreignCheckpointError(location: string, index?: number): WalError {
  const message = `The checkpoint in ${location} belongs to another log. Use another consumer name, or call seek() to choose where the consumer resumes.`
  if (index === undefined) return new WalError('WAL_MISMATCH', message)
  const ifRepaired = `If this log is a repair of that one, continue after entry ${index}, or after the last entry that the repair kept if that is earlier.`
  return new WalError('WAL_MISMATCH', `${message} ${ifCopied(index)} ${ifRepaired}`)
}

const MESSAGE_LENGTH = 500

/** Reduces a thrown value to strings that fit a checkpoint slot even if JSON escapes every character. */
export function summarizeError(error: unknown): StoredFailure['error'] {
  const shorten = (text: unknown, length: number) => String(text).slice(0, length).toWellFormed()
  const { code } = Object(error)
  return {
    name: isError(error) ? shorten(error.name, 60) : 'Error',
    message: shorten(describeError(error, MESSAGE_LENGTH), MESSAGE_LENGTH),
    ...(typeof code === 'string' && { code: shorten(code, 60) }),
  }
}

/** An error of `evolve` can quote a payload, which compact() could not erase. So a view stores only its name and code. */
export function viewError(name: string, code: string | undefined): StoredFailure['error'] {
  return { name, message: `${code ?? name}, logged as "view failed"`, ...(code !== undefined && { code }) }
}

export function storedViewFailure({ error, index }: ViewFailure, since: number): StoredFailure {
  const { name, code } = summarizeError(error)
  return { error: viewError(name, code), index, since }
}

export type ConsumerStatus = Pick<
  ConsumerInfo,
  'state' | 'error' | 'since' | 'failedIndex' | 'lastFailedIndex' | 'isolate'
>

/** The keys that were retrying when a checkpoint was stored. The hint has only the indexes of their entries. */
export function storedRetries(position: Position | undefined): Pick<ConsumerInfo, 'retryingKeys' | 'retries'> {
  const indexes = position?.hint?.retrying.toSorted((a, b) => a - b) ?? []
  return indexes.length === 0 ? {} : { retryingKeys: indexes.length, retries: indexes.map(index => ({ index })) }
}

type Failure = Pick<ConsumerInfo, 'error' | 'since' | 'failedIndex' | 'lastFailedIndex' | 'retries'>

/** A consumer whose other keys succeed has no error of its own. That of its oldest retrying key then stands in. */
export function withOldestRetry<Info extends Failure>(info: Info): Info {
  const oldest = info.retries?.find(({ error }) => error !== undefined)
  if (info.error !== undefined || oldest === undefined) return info
  return { ...info, error: oldest.error, failedIndex: oldest.index, since: oldest.since }
}

/** A store keeps these fields with the failure, and does not interpret them. */
export interface RunFailure extends StoredFailure {
  /** Set if the run was still retrying this error when its program stopped it. The consumer is then idle. */
  readonly wasRetrying?: true | undefined
  /** Set if the next run must pass these entries one per call. See `ConsumerInfo.isolate`. */
  readonly isolate?: ConsumerInfo['isolate'] | undefined
}

export function stoppedStatus({ error, since, index, lastIndex, wasRetrying, isolate }: RunFailure): ConsumerStatus {
  // The original stack is not stored, and one that points here would mislead.
  const { message, ...fields } = error
  const revived = Object.assign(new Error(message), fields)
  revived.stack = `${error.name}: ${message}`
  return {
    state: wasRetrying ? 'idle' : 'stopped',
    error: revived,
    since,
    ...(index !== undefined && { failedIndex: index }),
    ...(lastIndex !== undefined && { lastFailedIndex: lastIndex }),
    ...(isolate && { isolate }),
  }
}
