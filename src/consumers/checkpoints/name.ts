import { WalError } from '../../core/errors.js'
import type { ConsumerWaitOptions } from '../../core/types/consumers.js'
import {
  CONSUMER_NAME,
  checkArgument,
  checkOptions,
  invalidOption,
  type OptionRule,
  rules,
} from '../../core/validate.js'

export function isConsumerName(name: string): boolean {
  return CONSUMER_NAME.test(name)
}

const VIEW_START_PREFIX = '@start.'

/**
 * Names the checkpoint file that records where a read model has started. No consumer can have this name, so the file holds
 * no entries and appears in no list of consumers.
 */
export function viewStartName(view: string): string {
  return VIEW_START_PREFIX + view
}

/** The inverse of viewStartName(). Returns undefined for any other name. */
export function viewOfStart(name: string): string | undefined {
  return name.startsWith(VIEW_START_PREFIX) ? name.slice(VIEW_START_PREFIX.length) : undefined
}

/** Whether this names the checkpoint of a consumer or the start of a read model. */
export function isCheckpointName(name: string): boolean {
  return isConsumerName(viewOfStart(name) ?? name)
}

const nameRule: OptionRule = {
  must: 'be 1 to 128 characters from A-Z a-z 0-9 . _ - and not start with a dot',
  isType: value => typeof value === 'string',
  isValid: value => isConsumerName(value as string),
}

export function checkName(call: string, name: string): void {
  checkArgument(call, 'name', name, nameRule)
}

/**
 * Finds the file that `name` resolves to on a case-insensitive file system (exFAT, NTFS, APFS, ext4 with casefold).
 * Meaningful only if the path exists.
 */
export function findCaseConflict(name: string, listed: readonly string[]): string | undefined {
  if (listed.includes(name)) return undefined
  const folded = name.toLowerCase()
  return listed.find(other => other.toLowerCase() === folded)
}

export function caseConflictError(name: string, conflict: string, directory: string): WalError {
  return invalidOption(
    `Consumer '${name}' would share a checkpoint with consumer '${conflict}', because ${directory} is on a case-insensitive file system. Choose another name`,
  )
}

/** Validates a call of `AppendableWal.waitForProcessed`. */
export function checkProcessedWait(name: string, index: number, options: Omit<ConsumerWaitOptions, 'ref'>): void {
  checkName('waitForProcessed()', name)
  checkArgument('waitForProcessed()', 'index', index, rules.index)
  checkOptions('waitForProcessed()', options, { timeoutMs: rules.timeout, signal: rules.signal })
  options.signal?.throwIfAborted()
}

export function processedTimeout(name: string, index: number, timeoutMs: number, exists: boolean): WalError {
  const problem = `Consumer '${name}' did not reach index ${index} within ${timeoutMs} ms.`
  const advice =
    ' No such consumer exists: none with this name is open here or has a checkpoint in the log. Compare the name with wal.consumers().'
  return new WalError('WAL_TIMEOUT', exists ? problem : problem + advice, { index })
}
